"""Masks registered secrets and API tokens in log lines.

One pass over the formatted line covers message, arguments, extra fields and exception text. A value
is masked verbatim, escaped by JSON or ``repr``, in base64 and in hexadecimal.
"""

from __future__ import annotations

import base64
import json
import re

MASK = "[redacted]"

MIN_SECRET_CHARS = 6
"""Masking a shorter value would garble unrelated text and hide nothing."""

TOKEN_PREFIXES = ("nct_", "ncc_", "ncs_", "ncm_", "ncl_", "ncj_", "ncp_")
"""Prefixes of node, cluster, members', join and site tokens, and of logins."""

_forms: dict[str, int] = {}
"""Text to look for, and how many registered values have it."""
_ordered: tuple[str, ...] = ()
"""The same, longest first: a value inside another must not break the longer one apart."""


def register_secret(secret: str | bytes) -> None:
    """Mask *secret* in all further log records, unless it is too short. Safe to repeat."""
    for form in _encodings_of_secret(secret):
        _forms[form] = _forms.get(form, 0) + 1
    _sort_secrets_longest_first()


def forget_secret(secret: str | bytes) -> None:
    """Undo one :func:`register_secret` call."""
    for form in _encodings_of_secret(secret):
        left = _forms.get(form, 0) - 1
        if left > 0:
            _forms[form] = left
        else:
            _forms.pop(form, None)
    _sort_secrets_longest_first()


def _sort_secrets_longest_first() -> None:
    global _ordered
    _ordered = tuple(sorted(_forms, key=len, reverse=True))


def _encodings_of_secret(secret: str | bytes) -> set[str]:
    """Return the forms in which a secret may appear in a log: escaped, base64 and hex."""
    raw = secret.encode("utf-8", "surrogateescape") if isinstance(secret, str) else bytes(secret)
    texts: set[str] = set()
    try:
        text = raw.decode("utf-8")
    except UnicodeDecodeError:
        pass
    else:
        texts.add(text)
        texts.add(text.strip())
        # A key in PEM may be logged a line at a time. The dashed lines are no secret.
        lines = [line.strip() for line in text.splitlines()]
        if len(lines) > 1:
            texts.update(line for line in lines if len(line) >= 16 and not line.startswith("---"))
    forms = set(texts)
    forms.add(repr(raw)[2:-1])
    forms.update(repr(item)[1:-1] for item in texts)
    for item in list(forms):  # What repr made of it may then have become JSON.
        forms.add(json.dumps(item)[1:-1])
        forms.add(json.dumps(item, ensure_ascii=False)[1:-1])
    if len(raw) >= 4:
        for encoded in (base64.b64encode(raw), base64.urlsafe_b64encode(raw)):
            forms.add(encoded.decode("ascii").rstrip("="))
        forms.add(raw.hex())
        forms.add(raw.hex().upper())
    return {form for form in forms if len(form) >= MIN_SECRET_CHARS}


def mask(text: str) -> str:
    """Return *text* with all registered secrets and tokens masked."""
    for form in _ordered:
        if form in text:
            text = text.replace(form, MASK)
    for prefix in TOKEN_PREFIXES:
        if prefix in text:
            text = _mask_tokens(text, prefix)
    return text


def _mask_tokens(text: str, prefix: str) -> str:
    return re.sub(rf"{prefix}[A-Za-z0-9_\-]{{8,}}", f"{prefix}{MASK}", text)
