"""Reads a published SHA-256 or SHA-512: pasted, or from a GNU, BSD or clear-signed list. Pure."""

from __future__ import annotations

import re

from novacron.parsing.text import as_utf8
from novacron.vm.errors import VmInvalidError

SHA256_DIGITS = 64
_DIGEST = re.compile(r"(?<![0-9a-z])(?:[0-9a-f]{64}){1,2}(?![0-9a-z])", re.I)
_BSD_LINE = re.compile(r"\\?([\w/-]+) ?\((.*)\) ?= ?(\w+)")
_OTHER_TYPES = {32: "MD5", 40: "SHA-1", 56: "SHA-224", 96: "SHA-384"}


def is_checksum_url(text: str) -> bool:
    """Return whether *text* is the URL of a list, rather than a checksum or the list itself."""
    return bool(re.fullmatch(r"https?://\S+", text.strip(), re.I))


def read_checksum(content: str | bytes, file_name: str = "") -> str:
    """Return the digest for *file_name* in lower case; its length tells its type.

    A signature is not verified. Raises VmInvalidError if there is no checksum, or it is ambiguous.
    """
    text = content if isinstance(content, str) else as_utf8(content).decode(errors="replace")
    text = text.replace("\ufeff", "").replace("\u200b", "")
    # Whoever verified the signature has verified nothing around the signed part.
    text = text.split("-----BEGIN PGP SIGNED MESSAGE-----", 1)[-1]
    text = text.partition("-----BEGIN PGP SIGNATURE-----")[0]
    entries = [entry for line in text.splitlines() if (entry := _read_line(line))]
    digests = (
        {digest for digest, name in entries if name == file_name}
        or {digest for digest, name in entries if re.split(r"[/\\]", name)[-1] == file_name}
        # The file may have been renamed, which is clear enough if the list has only one.
        or {digest for digest, _ in entries}
    )
    if digests and len(digests) == len(set(map(len, digests))):
        return max(digests, key=len)
    joined = re.sub(r"(?i)^sha-?(256|512)\s*[:=-]?|[\s:]+", "", text.strip())
    if not digests and _DIGEST.fullmatch(joined):
        return joined.lower()
    others = [_OTHER_TYPES.get(len(word)) for word in re.findall(r"[0-9A-Fa-f]{32,}", text)]
    if not text.strip():
        why = "the value is empty"
    elif digests:
        why = f"the value contains {len(digests)} checksums"
        why += f", but not exactly one for {file_name}" if file_name else ""
    elif other := next(filter(None, others), None):
        why = f"the checksum type is {other}"
    else:
        why = "a SHA-256 has 64 hexadecimal digits, and a SHA-512 has 128"
    raise VmInvalidError(
        "cannot read the checksum of the image",
        why=why,
        remedy="pass the image's line from its SHA256SUMS or SHA512SUMS file",
    )


def _read_line(line: str) -> tuple[str, str] | None:
    """Return a line's digest and file name."""
    line = line.strip()
    if bsd := _BSD_LINE.fullmatch(line):
        known = re.fullmatch(r"SHA2?-?(256|512)", bsd[1], re.I) and _DIGEST.fullmatch(bsd[3])
        return (bsd[3].lower(), bsd[2]) if known else None
    if line.startswith("#") or not (found := _DIGEST.search(line)):
        return None
    name = line[found.end() :] or line[: found.start()]
    return found[0].lower(), name.strip().strip("*:")
