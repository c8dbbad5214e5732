"""This node's copies of the cluster keys, and the format of a sealed secret.

A sealed secret is ``v1.KEY_ID.BASE64``: AES-256-GCM as in :meth:`RingKey.wrap`. A key's id is
derived from the key, so no peer can put another key in its place. Each key is a file, encrypted
with the node's keyring, and is never deleted: an old replica or backup may still need it.
"""

from __future__ import annotations

import base64
import logging
import re
import threading
from typing import Final

from novacron.cluster.state.errors import SecretUnavailableError, StateInvalidError
from novacron.data_directory import DataDirectory
from novacron.durable import make_directory
from novacron.errors import NovaCronError
from novacron.security.keys.keyring import Keyring
from novacron.security.keys.ring_key import RingKey, derive
from novacron.security.storage import disk_errors, read_file, write_file

logger = logging.getLogger("novacron.state")

MAX_KEYS: Final = 10_000
"""All fit in one frame. A node makes a key only to seal, and reuses it for a day."""
ID_BYTES: Final = 16
_SEALED: Final = re.compile(r"v1\.([0-9a-f]{32})\.([A-Za-z0-9+/]+={0,2})")


def id_of(key: bytes) -> str:
    return derive(key, b"novacron cluster key id v1")[:ID_BYTES].hex()


def key_id_in(sealed: str) -> str:
    """Return the id of the key that opens *sealed*, or "" if it has an unknown form."""
    return found[1] if (found := _SEALED.fullmatch(sealed)) else ""


def seal_with(key: bytes, secret: str, context: str) -> str:
    wrapped = RingKey(key).wrap(secret.encode(), context.encode())
    return f"v1.{id_of(key)}.{base64.b64encode(wrapped).decode()}"


class ClusterKeys:
    """The keys in ``secrets/cluster-keys/``. Reading takes no lock and does not block."""

    def __init__(self, directory: DataDirectory, keyring: Keyring) -> None:
        self._directory = directory.secrets / "cluster-keys"
        self._keyring = keyring
        self._adding = threading.Lock()
        self.held: dict[str, bytes] = {}
        """By id. Replaced, never changed, so that the event loop may iterate over it."""

    def load(self) -> None:
        """Read the keys; one that is unreadable is fetched again from a peer. Blocks."""
        held = {}
        for path in self._directory.glob("[0-9a-f]" * 2 * ID_BYTES):
            try:
                held[path.name] = self._keyring.decrypt(read_file(path) or b"", _context(path.name))
            except NovaCronError as exc:
                logger.warning("cannot read the cluster key %s: %s", path, exc)
        self.held = held

    def add(self, key: bytes) -> None:
        """Store *key* durably. Blocks. Raises StateInvalidError or StorageFailedError."""
        id = id_of(key)
        with self._adding:
            if id in self.held:
                return
            if len(self.held) >= MAX_KEYS:
                raise StateInvalidError(
                    "cannot store a cluster key",
                    why=f"a node holds at most {MAX_KEYS} keys",
                )
            with disk_errors("create", self._directory):
                make_directory(self._directory)
            write_file(self._directory / id, self._keyring.encrypt(key, _context(id)))
            self.held = self.held | {id: key}

    def open(self, sealed: str, context: str) -> str:
        """Return the secret. Raises SecretUnavailableError or StateInvalidError."""
        what = f"cannot decrypt the secret of {context}"
        if not (id := key_id_in(sealed)):
            raise StateInvalidError(
                what,
                why="it is corrupt or was written by a newer release",
                remedy="upgrade this node, or enter the secret again",
            )
        if id not in self.held:
            raise SecretUnavailableError(
                what,
                why=f"this node lacks the cluster key {id[:8]}, and no reachable node has sent it",
                remedy="bring back another node, restore secrets/ from a backup, or enter the secret again",
            )
        try:
            wrapped = base64.b64decode(sealed.rpartition(".")[2])
            return RingKey(self.held[id]).unwrap(wrapped, context.encode()).decode()
        except ValueError:
            raise StateInvalidError(
                what,
                why="it was modified, or belongs to another record",
                remedy="enter the secret again",
            ) from None


def _context(id: str) -> bytes:
    return f"cluster key {id}".encode()
