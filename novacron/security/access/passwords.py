"""Password hashes. Both functions block for a quarter of a second, so call them in a thread."""

from __future__ import annotations

import hashlib
import hmac
import secrets
import unicodedata

from novacron.units import MIB

COST = (2**15, 8, 3)
"""scrypt's N, r and p: one of OWASP's equivalent choices, which needs 32 MiB."""
_MAX_MEMORY_BYTES = 256 * MIB


def hash_password(password: str) -> str:
    """Return the text to store. It names its cost, so that a later release can raise that."""
    salt = secrets.token_bytes(16)
    return "$".join(["scrypt", *map(str, COST), salt.hex(), _derive(password, salt, *COST).hex()])


def verify_password(password: str, stored: str | None) -> bool:
    """Return whether *password* matches; without a *stored* hash it takes just as long."""
    if stored is None:
        hash_password(password)
        return False
    _, n, r, p, salt, expected = stored.split("$")
    found = _derive(password, bytes.fromhex(salt), int(n), int(r), int(p))
    return hmac.compare_digest(found.hex(), expected)


def _derive(password: str, salt: bytes, n: int, r: int, p: int) -> bytes:
    # Keyboards differ in whether "é" is one character or two.
    text = unicodedata.normalize("NFKC", password).encode()
    return hashlib.scrypt(text, salt=salt, n=n, r=r, p=p, maxmem=_MAX_MEMORY_BYTES, dklen=32)
