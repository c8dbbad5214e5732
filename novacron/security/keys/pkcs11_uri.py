"""Parsing of PKCS#11 URIs (RFC 7512), which identify a module, token and key.

Supported are the path attributes that select a token and key, and the query attributes that locate
the module and PIN. An unsupported attribute is an error, because ignoring it would widen the match.
"""

from __future__ import annotations

import re
from typing import NoReturn
from urllib.parse import quote_from_bytes

from novacron.record import Record
from novacron.security.errors import SecretReferenceError

SCHEME = "pkcs11:"
_TEXT_ATTRIBUTES = ("token", "manufacturer", "serial", "model", "object")
_PATH_ATTRIBUTES = (*_TEXT_ATTRIBUTES, "slot-id", "id", "type")
_QUERY_ATTRIBUTES = ("module-path", "pin-source")
_ATTRIBUTE = re.compile(r"([a-z0-9-]+)=(.*)", re.DOTALL)
_ESCAPE = re.compile(rb"%([0-9A-Fa-f]{2})")
# Section 2.3, pk11-pchar and pk11-qchar: everything else is written as %XX.
_SAFE_PATH = ":[]@!$'()*+,=&"
_PLAIN_PATH = re.compile(r"(?:[A-Za-z0-9._~:\[\]@!$'()*+,=&-]|%[0-9A-Fa-f]{2})*")
_PLAIN_QUERY = re.compile(r"(?:[A-Za-z0-9._~:\[\]@!$'()*+,=/?|-]|%[0-9A-Fa-f]{2})*")
_MAX_SLOT_ID = 2**64 - 1
_MAX_URI_LENGTH = 2048


class KeyUri(Record):
    """The attributes of a PKCS#11 URI; None if omitted."""

    token: str | None = None
    manufacturer: str | None = None
    serial: str | None = None
    model: str | None = None
    slot_id: int | None = None
    object: str | None = None
    id: bytes | None = None
    module_path: str | None = None
    pin_source: str | None = None

    def __str__(self) -> str:
        """Return the canonical URI, without the query, which does not identify the key."""
        parts = [
            f"{name}={quote_from_bytes(str(value).encode(), safe=_SAFE_PATH)}"
            for name in _TEXT_ATTRIBUTES
            if (value := getattr(self, name)) is not None
        ]
        if self.slot_id is not None:
            parts.append(f"slot-id={self.slot_id}")
        if self.id is not None:
            parts.append("id=" + "".join(f"%{byte:02X}" for byte in self.id))
        return SCHEME + ";".join(parts)


def parse(reference: str) -> KeyUri:
    """Parse a PKCS#11 URI, or raise SecretReferenceError without quoting attribute values.

    A URI that names no key, or contains a PIN, is invalid.
    """
    if not reference.startswith(SCHEME) or len(reference) > _MAX_URI_LENGTH:
        _raise_invalid_uri("the URI does not start with pkcs11:, or is too long")
    path, _, query = reference[len(SCHEME) :].partition("?")
    found: dict[str, bytes] = {}
    for text, separator, known, plain in (
        (path, ";", _PATH_ATTRIBUTES, _PLAIN_PATH),
        (query, "&", _QUERY_ATTRIBUTES, _PLAIN_QUERY),
    ):
        for part in text.split(separator) if text else ():
            name, value = _parse_uri_attribute(part, known, plain)
            if name in found:
                _raise_invalid_uri(f"duplicate attribute {name}")
            found[name] = value
    texts = {name: _decode_utf8(name, found[name]) for name in found if name != "id"}
    if texts.get("type", "secret-key") != "secret-key":
        _raise_invalid_uri("type must be secret-key")
    if not texts.get("object") and not found.get("id"):
        _raise_invalid_uri(
            "the URI does not identify a key",
            "add object=LABEL, or id=%01%02 with the bytes of its id",
        )
    return KeyUri(
        **{name: texts.get(name) for name in _TEXT_ATTRIBUTES},
        slot_id=_parse_pkcs11_slot_id(texts.get("slot-id")),
        id=found.get("id"),
        module_path=texts.get("module-path"),
        pin_source=_pin_source_to_reference(texts.get("pin-source")),
    )


def _parse_uri_attribute(
    part: str, known: tuple[str, ...], plain: re.Pattern[str]
) -> tuple[str, bytes]:
    matched = _ATTRIBUTE.fullmatch(part)
    if matched is None:
        _raise_invalid_uri("an attribute is not of the form name=value")
    name, value = matched.groups()
    if name == "pin-value":
        _raise_invalid_uri(
            "the URI contains a PIN, which must not be stored in the configuration",
            "put the PIN in a file with mode 0600 and refer to it in security.pkcs11_pin; change the PIN if others may have read it",
        )
    if name not in known:
        # An unknown name might be part of a pasted secret.
        shown = (
            name
            if name in _PATH_ATTRIBUTES + _QUERY_ATTRIBUTES or name in _UNSUPPORTED
            else "an attribute"
        )
        _raise_invalid_uri(f"{shown} is not supported")
    if plain.fullmatch(value) is None:
        _raise_invalid_uri(
            f"the value of {name} contains a character that must be percent-encoded (%XX)"
        )
    if not value:
        _raise_invalid_uri(f"{name} has no value")
    raw = value.encode("ascii")
    return name, _ESCAPE.sub(lambda match: bytes((int(match[1], 16),)), raw)


_UNSUPPORTED = (
    "library-manufacturer",
    "library-description",
    "library-version",
    "slot-manufacturer",
    "slot-description",
    "module-name",
)


def _decode_utf8(name: str, value: bytes) -> str:
    try:
        text = value.decode("utf-8")
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        _raise_invalid_uri(f"the value of {name} is not UTF-8 text")
    return text


def _parse_pkcs11_slot_id(text: str | None) -> int | None:
    if text is None:
        return None
    if not re.fullmatch(r"[0-9]{1,20}", text) or int(text) > _MAX_SLOT_ID:
        _raise_invalid_uri("slot-id is not a number")
    return int(text)


def _pin_source_to_reference(text: str | None) -> str | None:
    """Convert a PKCS#11 ``pin-source`` path to a ``file:`` secret reference."""
    # RFC 7512 allows a path; everywhere else a reference is written file:PATH.
    return f"file:{text}" if text is not None and text.startswith("/") else text


def _raise_invalid_uri(why: str, remedy: str = "") -> NoReturn:
    raise SecretReferenceError(
        "cannot use a pkcs11: reference",
        why=why,
        remedy=remedy
        or "use pkcs11:token=TOKEN;object=LABEL; see docs/guide/security.md#hardware-modules",
        key="security.master_key",
    )
