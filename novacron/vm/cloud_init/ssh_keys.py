"""Parsing of SSH public keys, as people save and paste them."""

from __future__ import annotations

import base64
import binascii
import re
import struct

from novacron.vm.cloud_init.text_files import read_text
from novacron.vm.errors import VmInvalidError

KEY_LINE = re.compile(
    r"(?P<options>(?:[^\s\"]|\"(?:\\.|[^\"\\])*\")+[ \t]+)?"
    r"(?P<kind>(?:sk-)?(?:ssh|ecdsa)-[a-z0-9-]+(?:@openssh\.com)?)[ \t]+(?P<key>[A-Za-z0-9+/=]+)"
    r"(?P<comment>.*)"
)
PUBLIC_KEY_REMEDY = "pass the .pub file, such as ~/.ssh/id_ed25519.pub"


def read_ssh_key(text: bytes | str) -> tuple[str, ...]:
    """Return the public keys in a ``.pub``, ``authorized_keys`` or PuTTY file, one line each.

    Raises VmInvalidError: there is no key, or a key is corrupt or private.
    """
    text = read_text(text, "read the SSH key")
    if "PRIVATE KEY-----" in text or "PuTTY-User-Key-File" in text or "SSH PRIVATE KEY" in text:
        raise _ssh_key_error(
            "this is a PRIVATE key, which must never leave its owner's computer",
            f"{PUBLIC_KEY_REMEDY}; generate a new key pair if the private key may have been exposed",
        )
    text = as_openssh_lines(text)
    if "BEGIN " in text and "PUBLIC KEY-----" in text:
        raise _ssh_key_error(
            "the public key is not in OpenSSH format", "convert it: ssh-keygen -i -m PKCS8 -f FILE"
        )
    keys: list[str] = []
    lines = [line.strip().strip("\u200b") for line in text.split("\n")]
    while lines:
        line = lines.pop(0)
        if not line or line.startswith("#"):
            continue
        match = KEY_LINE.fullmatch(line)
        if match is None:
            raise _ssh_key_error(f"a line is not a public key: {line[:20]}…", PUBLIC_KEY_REMEDY)
        # A key copied from a terminal may be wrapped over several lines.
        while not _is_complete_ssh_key(match) and not match["comment"] and lines and lines[0]:
            longer = KEY_LINE.fullmatch(line + lines[0])
            if longer is None or KEY_LINE.fullmatch(lines[0]):
                break
            line, match = line + lines.pop(0), longer
        _validate_ssh_public_key(match)
        if line not in keys:
            keys.append(line)
    if not keys:
        raise _ssh_key_error("no public key found", PUBLIC_KEY_REMEDY)
    return tuple(keys)


def as_openssh_lines(text: str) -> str:
    """Return *text* with trimmed lines, and with one line for each key in the form of RFC 4716."""
    return re.sub(
        r"-{4} ?BEGIN SSH2 PUBLIC KEY ?-{4}\n(.*?)-{4} ?END SSH2 PUBLIC KEY ?-{4}",
        lambda match: _from_rfc4716(match[1]),
        "\n".join(line.strip() for line in text.replace("\xa0", " ").split("\n")),
        flags=re.S,
    )


def _from_rfc4716(body: str) -> str:
    """Convert an RFC 4716 public key, as PuTTY saves it, to an OpenSSH line."""
    body = re.sub(r"\\\n", "", body)
    comment = re.search(r'^Comment: *"?(.*?)"?$', body, re.M)
    data = re.sub(r"^[A-Za-z0-9-]+:.*$|\s", "", body, flags=re.M)
    fields = _decode_key_fields(data)
    kind = fields[0].decode("ascii", "replace") if fields else "ssh-unknown"
    return f"{kind} {data}{' ' + comment[1] if comment else ''}\n"


def _decode_key_fields(key: str) -> list[bytes]:
    """Split a base64 SSH key into its fields; return [] if it is invalid or truncated."""
    try:
        data = base64.b64decode(key, validate=True)
    except binascii.Error:
        return []
    fields = []
    while data:
        if len(data) < 4:
            return []
        (length,) = struct.unpack(">I", data[:4])
        if len(data) < 4 + length:
            return []
        fields.append(data[4 : 4 + length])
        data = data[4 + length :]
    return fields if len(fields) > 1 else []


def _is_complete_ssh_key(match: re.Match[str]) -> bool:
    return bool(_decode_key_fields(match["key"]))


def _validate_ssh_public_key(match: re.Match[str]) -> None:
    kind = match["kind"]
    fields = _decode_key_fields(match["key"])
    if not fields or fields[0] != kind.encode():
        raise _ssh_key_error(f"the {kind} key is corrupt or truncated", "copy the whole line again")
    if "-cert-" in kind:
        raise _ssh_key_error("this is a certificate, not a public key", PUBLIC_KEY_REMEDY)
    if kind == "ssh-dss":
        raise _ssh_key_error("OpenSSH no longer accepts DSA keys", "run `ssh-keygen -t ed25519`")


def _ssh_key_error(why: str, remedy: str) -> VmInvalidError:
    return VmInvalidError("cannot read the SSH key", why=why, remedy=remedy)
