"""Redacts secrets by pattern, since other programs' logs are not masked like the node's."""

from __future__ import annotations

import json
import re
from typing import Any

from novacron.log.redaction import MASK, mask

_WORDS = "password|passwd|passphrase|secret|token|pin-value|api[_-]?key|authorization|cookie"
_MEMBER = re.compile(rf"(?:{_WORDS}|user_data|webhooks?|webhook_url|headers)$", re.IGNORECASE)
_REFERENCES = ("file:", "env:", "credential:")
"""References locate a secret without revealing it, and are often the cause of a problem."""
_KEY = re.compile(
    r"-----BEGIN [A-Z ]*PRIVATE KEY-----(?:[A-Za-z0-9+/=\s]|\\+[nr])*(?:-----END [A-Z ]*-----)?"
)
"""Matches a PEM private key with real or escaped line breaks."""
_SECRET_PATTERNS = tuple(
    re.compile(form, re.IGNORECASE)
    for form in (
        r"(://)[^/\s]+(?=@)",
        r"(https?://[^\s?]{1,2000}\?)\S+",
        r"(\b(?:Bearer|Authorization: Basic) )[\w.~+/=-]{8,}",
        rf"""((?:{_WORDS})(?:=|["']: ?)|password: )(?:"[^"]*"|'[^']*'|\S+)""",
    )
)
"""Group 1 of each pattern is kept; the rest of the match is masked."""


def scrub(value: Any) -> Any:
    """Redact secrets from a JSON value, by pattern and by field name."""
    if isinstance(value, dict):
        return {
            name: MASK if _is_secret_field(name, one) else scrub(one) for name, one in value.items()
        }
    if isinstance(value, list | tuple):
        return [scrub(one) for one in value]
    if not isinstance(value, str):
        return value
    text = _KEY.sub(MASK, mask(value))
    for form in _SECRET_PATTERNS:
        text = form.sub(rf"\1{MASK}", text)
    return text


def scrub_file(text: str) -> str:
    """Redact secrets from a JSON document or log; valid JSON stays valid."""
    try:
        return json.dumps(scrub(json.loads(text)), indent=2) + "\n"
    except (ValueError, RecursionError):
        return redact_log_lines(text)


def redact_log_lines(text: str) -> str:
    return "\n".join(map(_redact_log_line, _KEY.sub(MASK, text).split("\n")))


def _redact_log_line(line: str) -> str:
    try:
        return json.dumps(scrub(json.loads(line)))
    except (ValueError, RecursionError):
        return str(scrub(line))


def _is_secret_field(name: str, value: Any) -> bool:
    return bool(value and _MEMBER.search(name)) and not str(value).startswith(_REFERENCES)
