"""The keyring file format.

In version 2, a ring key wraps the data keys, and key slots hold the ring key sealed by master keys.
In version 1, the local master key served as the ring key.
"""

from __future__ import annotations

import base64
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.files import documents
from novacron.security.errors import KeyringError
from novacron.security.keys.master import Slot
from novacron.security.keys.ring_key import RingKey
from novacron.security.storage import disk_errors

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

FORMAT_VERSION = 2
_MAX_SLOTS = 2


class DataKey:
    """A wrapped data key and its lazily created cipher."""

    __slots__ = ("cipher", "created", "id", "reserved", "wrapped")

    def __init__(self, id: str, created: float, wrapped: bytes, reserved: int) -> None:
        self.id = id
        self.created = created
        self.wrapped = wrapped
        self.reserved = reserved
        self.cipher: AESGCM | None = None

    def __repr__(self) -> str:
        return f"DataKey({self.id})"

    def associated_data(self) -> bytes:
        """Return the AES-GCM associated data that binds this wrapped data key to its id."""
        return b"novacron data key " + self.id.encode()

    def rewrap(self, old: RingKey, new: RingKey) -> DataKey:
        """Return this data key wrapped by *new*. Raises ValueError if *old* cannot unwrap it."""
        context = self.associated_data()
        wrapped = new.wrap(old.unwrap(self.wrapped, context), context)
        key = DataKey(self.id, self.created, wrapped, self.reserved)
        key.cipher = self.cipher
        return key

    def document(self) -> dict[str, Any]:
        """Return the wrapped key and its metadata as an entry of the keyring file."""
        return {
            "id": self.id,
            "created": documents.format_time(self.created),
            "wrapped": base64.b64encode(self.wrapped).decode(),
            "reserved": self.reserved,
        }


class KeyringContent:
    """The parsed keyring file, untrusted until :meth:`has_valid_mac` succeeds."""

    __slots__ = ("active", "check", "keys", "mac", "signed", "slots")

    def __init__(self, body: dict[str, Any]) -> None:
        version = body.get("version")
        if version not in (1, FORMAT_VERSION):
            raise ValueError(f"unsupported keyring format version, expected {FORMAT_VERSION}")
        self.mac = str(body.pop("mac", ""))
        self.signed = documents.canonical_json(body)
        self.active = str(body["active"])
        self.check = str(body["check"]) if version == 1 else ""
        """Version 1 only: identifies the master key."""
        self.slots: list[Slot] = [dict(slot) for slot in body["slots"]] if version != 1 else []
        if version != 1 and not 1 <= len(self.slots) <= _MAX_SLOTS:
            raise ValueError("invalid number of master key slots")
        self.keys: dict[str, DataKey] = {}
        for entry in body["keys"]:
            key = DataKey(
                str(entry["id"]),
                documents.parse_time(entry["created"]),
                base64.b64decode(entry["wrapped"], validate=True),
                int(entry["reserved"]),
            )
            if len(bytes.fromhex(key.id)) != 8:
                raise ValueError("a data key id has the wrong length")
            self.keys[key.id] = key
        if self.active not in self.keys:
            raise ValueError("the active data key is missing")

    def has_valid_mac(self, ring: RingKey) -> bool:
        return ring.verify_mac(self.signed, self.mac)


def read(path: Path) -> KeyringContent:
    """Read and parse the keyring file, without changing it.

    Raises KeyringError if it is corrupt, and StorageFailedError if it cannot be read.
    """
    with disk_errors("read", path):
        data = path.read_bytes()
    try:
        return KeyringContent(documents.decode(data))
    except (ValueError, TypeError, KeyError) as exc:
        why = str(exc) if isinstance(exc, ValueError) else "a field is missing or invalid"
        raise KeyringError(
            f"cannot read the keyring {path}",
            why=why,
            remedy="restore the keyring from a backup; the file was not modified",
            key="security.master_key",
        ) from exc


def serialize(ring: RingKey, slots: list[Slot], active: str, keys: dict[str, DataKey]) -> bytes:
    """Serialize the keyring, with its MAC, for writing to disk."""
    body: dict[str, Any] = {
        "version": FORMAT_VERSION,
        "active": active,
        "slots": [dict(slot) for slot in slots],
        "keys": [key.document() for key in keys.values()],
    }
    body["mac"] = ring.compute_mac(documents.canonical_json(body))
    return documents.encode(body)
