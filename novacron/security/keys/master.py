"""Master keys, held in memory or in an HSM. A master key seals the ring key.

The result is a key *slot*: a JSON object that only that master key can unseal. A keyring normally
has one slot, and two during a master key rotation.
"""

from __future__ import annotations

import base64
import hmac
import os
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Self

from novacron.record import Record
from novacron.security.keys.ring_key import RING_KEY_BYTES, RingKey, derive

if TYPE_CHECKING:
    from novacron.config.schema import SecuritySettings
    from novacron.data_directory import DataDirectory

Slot = Mapping[str, Any]

_NONCE_BYTES = 16


class Pkcs11Options(Record):
    """PKCS#11 module options, from the ``security.pkcs11_*`` settings."""

    module: str | None = None
    pin: str | None = None  # a secret reference
    timeout_seconds: float = 10.0
    rejected_pins_path: Path | None = None
    """The file that records which tokens rejected which PIN."""
    retry_pin: bool = False
    """Whether to try a previously rejected PIN, for interactive commands."""

    @classmethod
    def from_settings(
        cls, settings: SecuritySettings, directory: DataDirectory, retry_pin: bool = False
    ) -> Self:
        values = settings.pkcs11_module, settings.pkcs11_pin, settings.pkcs11_timeout
        return cls(*values, directory.secrets / "pin-refused.json", retry_pin)


class MasterKey(ABC):
    """A master key that seals and unseals the ring key. Methods may block; use a worker thread."""

    kind: ClassVar[str]

    def __init__(self, reference: str) -> None:
        self.reference = reference

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.reference})"

    @abstractmethod
    def seal(self, ring: RingKey) -> Slot:
        """Seal the ring key into a new key slot.

        Raises KeyModuleError or KeyModuleUnavailableError if the HSM cannot be used.
        """

    @abstractmethod
    def unseal(self, slots: Sequence[Slot]) -> tuple[int, RingKey] | None:
        """Return the index of this key's slot and the unsealed ring key, or None if none matches.

        A modified slot does not match. Raises like :meth:`seal`.
        """

    def legacy_ring_key(self) -> RingKey | None:
        """Return the ring key for a version 1 keyring; only local master keys have one."""
        return None


class LocalMasterKey(MasterKey):
    """A master key loaded into this process's memory.

    The ring key is the size of one HMAC-SHA-256 output, so HMAC alone seals it: it is XORed with
    the HMAC of a random nonce and authenticated by a second HMAC (one-block counter mode,
    encrypt-then-MAC). An AEAD would be equivalent, but every boot would pay for its import.
    """

    kind = "local"

    def __init__(self, key: bytes, reference: str) -> None:
        super().__init__(reference)
        self._legacy = RingKey(key)
        self._mask = derive(key, b"novacron master mask v2")
        self._authenticate = derive(key, b"novacron master authenticate v2")
        self._check = derive(key, b"novacron master check v2").hex()

    def seal(self, ring: RingKey) -> Slot:
        """Encrypt and authenticate the ring key with this master key, and return the key slot."""
        nonce = os.urandom(_NONCE_BYTES)
        masked = self._xor_with_keystream(nonce, ring.key)
        return {
            "kind": self.kind,
            "reference": self.reference,
            "check": self._check,
            "sealed": base64.b64encode(nonce + masked + self._compute_mac(nonce + masked)).decode(),
        }

    def unseal(self, slots: Sequence[Slot]) -> tuple[int, RingKey] | None:
        """Find this master key's slot; return its index and the decrypted ring key, or None."""
        for index, slot in enumerate(slots):
            if slot.get("kind") != self.kind or slot.get("check") != self._check:
                continue
            sealed = decode_sealed_key(slot)
            nonce, masked = (
                sealed[:_NONCE_BYTES],
                sealed[_NONCE_BYTES : _NONCE_BYTES + RING_KEY_BYTES],
            )
            if hmac.compare_digest(
                self._compute_mac(nonce + masked), sealed[_NONCE_BYTES + RING_KEY_BYTES :]
            ) and (len(masked) == RING_KEY_BYTES):
                return index, RingKey(self._xor_with_keystream(nonce, masked))
        return None

    def legacy_ring_key(self) -> RingKey:
        """Return the master key as a ring key, which is how a version 1 keyring used it."""
        return self._legacy

    def _xor_with_keystream(self, nonce: bytes, data: bytes) -> bytes:
        mask = derive(self._mask, nonce)
        return bytes(a ^ b for a, b in zip(mask, data, strict=True))

    def _compute_mac(self, data: bytes) -> bytes:
        return derive(self._authenticate, data)


def decode_sealed_key(slot: Slot) -> bytes:
    try:
        return base64.b64decode(slot["sealed"], validate=True)
    except (KeyError, TypeError, ValueError):
        return b""
