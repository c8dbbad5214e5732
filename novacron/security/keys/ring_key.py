"""The ring key, which wraps a keyring's data keys and authenticates its file."""

from __future__ import annotations

import hashlib
import hmac
import os
import secrets

RING_KEY_BYTES = 32


class RingKey:
    """A ring key, and the keys derived from it.

    Each purpose has its own subkey (HMAC with a label, after NIST SP 800-108), so the file's MAC
    reveals nothing about the wrapping key.
    """

    __slots__ = ("_authenticate", "_wrap", "check", "key")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self._wrap = derive(key, b"novacron keyring wrap v1")
        self._authenticate = derive(key, b"novacron keyring authenticate v1")
        self.check = derive(key, b"novacron keyring check v1").hex()
        """Identifies the key in version 1 files."""

    @classmethod
    def generate(cls) -> RingKey:
        return cls(secrets.token_bytes(RING_KEY_BYTES))

    def __repr__(self) -> str:
        return "RingKey(…)"

    def compute_mac(self, data: bytes) -> str:
        return hmac.new(self._authenticate, data, hashlib.sha256).hexdigest()

    def verify_mac(self, data: bytes, mac: str) -> bool:
        return hmac.compare_digest(self.compute_mac(data), mac)

    def wrap(self, key: bytes, context: bytes) -> bytes:
        """Encrypt a data key with AES-GCM under the ring key, bound to *context*."""
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        nonce = os.urandom(12)
        return nonce + AESGCM(self._wrap).encrypt(nonce, key, context)

    def unwrap(self, wrapped: bytes, context: bytes) -> bytes:
        """Unwrap a data key. Raises ValueError if the ring key or *context* is wrong."""
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        try:
            return AESGCM(self._wrap).decrypt(wrapped[:12], wrapped[12:], context)
        except (InvalidTag, ValueError):
            raise ValueError("cannot unwrap the key with this ring key") from None


def derive(key: bytes, label: bytes) -> bytes:
    """Derive a subkey from *key* as the HMAC-SHA-256 of *label*."""
    return hmac.new(key, label, hashlib.sha256).digest()
