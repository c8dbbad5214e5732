"""The keys of a restic repository, and the encryption of its files and blobs."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from typing import Final

import zstandard
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from novacron.vm.backups.serving.storage import Storage

NONCE_BYTES = TAG_BYTES = 16
MAX_SCRYPT_BYTES: Final = 2**31 - 1
_COMPRESSED: Final = 2  # the first byte of such a file, in place of JSON's


class DamageError(Exception):
    """The repository does not hold what it should."""


class WrongPasswordError(Exception):
    pass


def stored_ids(storage: Storage, directory: str) -> list[str]:
    return [one for one in storage.names(directory) if re.fullmatch("[0-9a-f]{64}", one)]


def open_master_key(storage: Storage, password: str) -> bytes:
    """Slow by design: restic chooses a cost of about half a second."""
    if not (ids := stored_ids(storage, "keys")):
        raise OSError("the location holds no restic repository")
    for id in ids:
        key = json.loads(storage.read(f"keys/{id}"))
        cost = {"n": key["N"], "r": key["r"], "p": key["p"], "maxmem": MAX_SCRYPT_BYTES}
        derived = hashlib.scrypt(password.encode(), salt=base64.b64decode(key["salt"]), **cost)
        try:
            master = json.loads(decrypt(derived, base64.b64decode(key["data"]), id))
        except DamageError:
            continue
        parts = master["encrypt"], master["mac"]["k"], master["mac"]["r"]
        return b"".join(map(base64.b64decode, parts))
    raise WrongPasswordError("wrong password")


def decrypt(key: bytes, stored: bytes | bytearray, name: str) -> bytes:
    """Check Poly1305-AES, and decrypt with AES-256 in counter mode."""
    nonce, content = bytes(stored[:NONCE_BYTES]), memoryview(stored)[NONCE_BYTES:-TAG_BYTES]
    if not content:
        raise DamageError(f"{name} is truncated")
    pad = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    try:
        Poly1305.verify_tag(key[48:] + pad, content, bytes(stored[-TAG_BYTES:]))
    except InvalidSignature:
        raise DamageError(f"the verification of {name} failed") from None
    return Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).decryptor().update(content)


def decrypt_json(key: bytes, stored: bytes, name: str) -> bytes:
    """Return the text of a snapshot or an index file."""
    text = decrypt(key, stored, name)
    if text[0] == _COMPRESSED:
        return zstandard.ZstdDecompressor().decompressobj().decompress(text[1:])
    return text
