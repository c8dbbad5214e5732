"""Finds the keys that a ``known_hosts`` file trusts for one host, as OpenSSH does. Pure."""

from __future__ import annotations

import base64
import contextlib
import fnmatch
import hmac
import re
from typing import Final

from novacron.record import Record
from novacron.vm.errors import VmInvalidError

MAX_SENT_CHARACTERS: Final = 16_384
"""Of the keys in a request. A client sends only those of the source."""
_ENTRY: Final = re.compile(
    r"(?m)^[ \t]*+(?:(@\S++)[ \t]++)?([^#\s]\S*+)[ \t]++"
    r"((?:sk-)?(?:ssh|ecdsa|rsa)-\S++)[ \t]++(AAAA[A-Za-z0-9+/]*+=*+)(?!\S)"
)
_REVOKED, _AUTHORITY = "@revoked", "@cert-authority"


class _Entry(Record):
    marker: str
    hosts: str
    type: str
    key: str


def is_known_hosts(text: str) -> bool:
    return _ENTRY.search(text) is not None


def trusted_keys(text: str, host: str, port: int, what: str) -> list[str]:
    """Return the keys as ``TYPE KEY``. Raises VmInvalidError, with *what*, if there is none."""
    entries = [_Entry(*found) for found in _ENTRY.findall(text)]
    name = host if port == 22 else f"[{host}]:{port}"
    own = [one for one in entries if _matches(one.hosts, name)]
    if name != host and all(one.marker for one in own):
        # Only if it knows no key for the port does ssh accept the one of the host's usual port.
        own += [one for one in entries if _matches(one.hosts, host)]
    revoked = {one.key for one in own if one.marker == _REVOKED}
    listed = [one for one in own if not one.marker]
    if keys := [f"{one.type} {one.key}" for one in listed if one.key not in revoked]:
        return [*dict.fromkeys(keys)]
    remedy = "give the host's public key or its fingerprint instead"
    if listed:
        why = f"it marks the key of {name} as revoked"
        remedy = "give the host a new key, and pass that one"
    elif any(one.marker == _AUTHORITY for one in own):
        why = f"it has only a certificate authority for {name}, and a source is pinned to one key"
    else:
        why = f"as a known_hosts file it has no key for {name}"
        remedy = f"write the address as the file does, or {remedy}"
    raise VmInvalidError(what, why=why, remedy=remedy)


def _matches(hosts: str, name: str) -> bool:
    if hosts.startswith("|"):
        with contextlib.suppress(ValueError):
            salt, digest = map(base64.b64decode, hosts.removeprefix("|1|").split("|"))
            return hmac.digest(salt, name.encode(), "sha1") == digest
        return False
    found = [one for one in hosts.lower().split(",") if _fits(one.removeprefix("!"), name)]
    return bool(found) and not any(one.startswith("!") for one in found)


def _fits(pattern: str, name: str) -> bool:
    if "*" not in pattern and "?" not in pattern:
        return pattern == name
    return fnmatch.fnmatchcase(name, pattern.replace("[", "[[]"))  # ssh has no character classes.
