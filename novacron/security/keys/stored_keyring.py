"""Keyring persistence across processes, and master key rotation.

The node, ``novacron keys`` and an accidentally started second node may all use the file, so every
writer takes a lock and rereads it first. A master key rotation is a sequence of such writes, and
the keyring can be unsealed after each one.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Iterator, Mapping

from novacron.data_directory import DataDirectory
from novacron.durable import remove_durably
from novacron.errors import NovaCronError
from novacron.files import documents
from novacron.record import Record
from novacron.security.errors import KeyringError
from novacron.security.keys import keyring_file
from novacron.security.keys.keyring_file import DataKey, KeyringContent
from novacron.security.keys.master import MasterKey, Pkcs11Options, Slot
from novacron.security.keys.master_source import MasterKeySource
from novacron.security.keys.ring_key import RingKey
from novacron.security.storage import file_lock, write_file

_LOG = logging.getLogger("novacron.security")


class KeyringSnapshot(Record):
    """A snapshot of the keyring after its latest change, readable without the lock."""

    keys: tuple[DataKey, ...] = ()
    active: DataKey | None = None
    opened_by: tuple[str, ...] = ()
    """References to the master keys that can unseal the keyring; empty for format version 1."""


class StoredKeyring:
    """The keyring file and its in-memory copy."""

    def __init__(
        self,
        directory: DataDirectory,
        reference: str,
        *,
        options: Pkcs11Options | None = None,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        self.path = directory.secrets / "keyring.json"
        self._directory = directory
        self._environ = environ
        self._options = options
        self._source = self._build_master_key_source(reference)
        self._mutex = threading.RLock()
        self._locked = False
        self._ring: RingKey | None = None
        self._slots: list[Slot] = []
        self._keys: dict[str, DataKey] = {}
        self._active = ""
        self._budget = 0  # messages reserved for the active key and not yet used
        self._stamp: documents.Stamp | None = None
        self._reported_stamp: documents.Stamp | None = None
        """The stamp of an unusable file, so that the error is logged only once."""
        self._view = KeyringSnapshot()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.path}, {len(self._keys)} keys)"

    def close(self) -> None:
        """Drop the keys from memory."""
        with self._mutex:
            self._ring = None
            self._slots = []
            self._keys = {}
            self._active = ""
            self._budget = 0
            self._stamp = None
            self._update_lock_free_snapshot()

    def rotate_master(self, replacement: str | None = None) -> None:
        """Rotate the master key without re-encrypting any data. Blocks.

        Args:
          replacement: A reference to the new master key. Both keys unseal the keyring until the
            node uses the new one (:meth:`finish_rotation`). None generates a key and replaces the
            node-managed key file immediately.

        Raises:
          KeyringError: The node does not manage the current key, or the new key is the same.
          SecretReferenceError, KeyModuleError, KeyModuleUnavailableError: Either key is unusable.
        """
        source = self._source
        if replacement is None and not source.owned:
            raise KeyringError(
                "cannot rotate the master key",
                why=f"the key comes from {source.reference}, which the node does not manage",
                remedy="store the new key elsewhere and pass it with --to REFERENCE",
                key="security.master_key",
            )
        with self._exclusive():
            self._prepare_update()
            ring, current = self._require_ring_key(), source.read()
            found = current.unseal(self._slots)
            if found is None:
                raise self._wrong_master_key_error(source)
            if replacement is None:
                new = source.create(next=True)
            else:
                target = self._build_master_key_source(replacement)
                new = target.create() if target.is_missing() else target.read()
            slot = new.seal(ring)
            if current.unseal([slot]) is not None:
                raise KeyringError(
                    "cannot rotate the master key",
                    why=f"{new.reference} is already the current master key",
                    remedy="pass a different key with --to REFERENCE",
                    key="security.master_key",
                )
            opened = new.unseal([slot])
            if opened is None or opened[1].key != ring.key:
                # Fail now rather than at the next boot.
                raise KeyringError(
                    "cannot rotate the master key",
                    why=f"{new.reference} cannot decrypt its own ciphertext",
                    remedy="use a key that permits both encrypt and decrypt; nothing was changed",
                    key="security.master_key",
                )
            # This replaces any unfinished rotation.
            self._save(ring, [self._slots[found[0]], slot])
            if replacement is None:
                source.promote_next()
                self._rotate_ring_key(new)

    def finish_rotation(self) -> bool:
        """Drop the old master key's slot if the new key is in use; return whether anything changed.

        Blocks. Also replaces the ring key, which the old master key could recover from an old file.
        """
        with self._exclusive():
            changed = self._prepare_update()
            if len(self._slots) == 1:
                return changed
            master = self._source.read()
            found = master.unseal(self._slots)
            if found is None:
                raise self._wrong_master_key_error(self._source)
            if found[0] == 0:
                return changed
            self._rotate_ring_key(master)
            return True

    def _prepare_update(self) -> bool:
        """Reload the keyring, resolve any interrupted rotation and upgrade the file format.

        The caller must hold the lock. Returns whether the keyring file was changed.
        """
        self._refresh()
        source = self._source
        pending_key = source.read_next()
        if pending_key is not None:
            if self._is_sealed_by_master_key(pending_key):
                source.promote_next()
            else:
                remove_durably(source.next_path)
        if self._slots:
            return False
        self._rotate_ring_key(source.read())
        return True

    def is_rotation_pending(self) -> bool:
        """Return whether both the old and the new master key can unseal the keyring."""
        return len(self._view.opened_by) > 1

    def switch_master_key(
        self, reference: str, options: Pkcs11Options | None = None, *, finish: bool = True
    ) -> None:
        """Switch to the master key that :meth:`rotate_master` has added.

        Blocks, but does not disturb concurrent encryption. With *finish* false, the caller must
        call :meth:`finish_rotation`, and an error here means that nothing changed.

        Raises:
          KeyringError: The keyring has no slot for that key; the current key stays in use.
          SecretReferenceError, KeyModuleError, KeyModuleUnavailableError: The key is unusable.
        """
        with self._exclusive():
            self._refresh()
            source = MasterKeySource(self._directory, reference, self._environ, options)
            if source.read().unseal(self._slots) is None:
                raise KeyringError(
                    "cannot switch to the new master key",
                    why=f"{source.reference} cannot unseal the keyring",
                    remedy="run `novacron keys rotate --master --to REFERENCE` first",
                    key="security.master_key",
                )
            self._options, self._source = options, source
        if finish:
            self.finish_rotation()

    def _rotate_ring_key(self, master: MasterKey) -> None:
        """Replace the ring key with a new one, sealed only by *master*."""
        old, new = self._require_ring_key(), RingKey.generate()
        try:
            keys = {id: key.rewrap(old, new) for id, key in self._keys.items()}
        except ValueError:
            raise KeyringError(
                "cannot rewrap the data keys",
                why="a data key is corrupt",
                remedy=f"restore {self.path} from a backup",
                key="security.master_key",
            ) from None
        slot = master.seal(new)
        self._save(new, [slot], keys)

    def _is_sealed_by_master_key(self, master: MasterKey) -> bool:
        if self._slots:
            return master.unseal(self._slots) is not None
        legacy = master.legacy_ring_key()
        return legacy is not None and legacy.key == self._require_ring_key().key

    @contextlib.contextmanager
    def _exclusive(self) -> Iterator[None]:
        """Hold the inter-process keyring lock (re-entrant)."""
        with self._mutex:
            if self._locked:
                yield
                return
            with file_lock(self._directory.secrets / "keyring.lock"):
                self._locked = True
                try:
                    yield
                finally:
                    self._locked = False

    def _build_master_key_source(self, reference: str) -> MasterKeySource:
        return MasterKeySource(self._directory, reference, self._environ, self._options)

    def _require_ring_key(self) -> RingKey:
        """Return the unsealed ring key, or raise KeyringError if the keyring is not open."""
        if self._ring is None:
            raise KeyringError(
                "cannot use the keyring", why="the keyring is not open", remedy="restart the node"
            )
        return self._ring

    def _save(
        self, ring: RingKey, slots: list[Slot], keys: dict[str, DataKey] | None = None
    ) -> None:
        """Write the keyring with a new ring key and slots; restore the old ones on failure."""
        before = self._ring, self._slots, self._keys
        self._ring, self._slots, self._keys = ring, slots, keys or self._keys
        try:
            self._write_keyring_file()
        except BaseException:
            # The next use rereads the file.
            self._ring, self._slots, self._keys = before
            self._stamp = None
            raise

    def _write_keyring_file(self) -> None:
        # Clear the stamp, so that a failed write makes the next use reread the file.
        self._stamp = None
        data = keyring_file.serialize(
            self._require_ring_key(), self._slots, self._active, self._keys
        )
        write_file(self.path, data)
        self._stamp = documents.file_stamp(self.path)
        self._update_lock_free_snapshot()

    def _refresh(self) -> None:
        """Reload the keyring if another process has changed the file."""
        self._require_ring_key()
        if documents.file_stamp(self.path) != self._stamp:
            self._load_and_verify_file()

    def _try_refresh(self) -> None:
        """Reload a changed keyring file, falling back to the loaded keys if it is unusable.

        Safe for encryption, since the loaded keys stay valid. Writers must use :meth:`_refresh`.
        """
        self._require_ring_key()
        stamp = documents.file_stamp(self.path)
        if stamp in (self._stamp, self._reported_stamp):
            return
        try:
            self._load_and_verify_file()
        except NovaCronError as exc:
            if not self._keys:
                raise
            self._reported_stamp = stamp
            _LOG.error(
                "cannot reload the keyring %s; still using the previously loaded keys",
                self.path,
                extra={"why": str(exc)},
            )

    def _load_and_verify_file(self) -> None:
        stamp = documents.file_stamp(self.path)
        content = keyring_file.read(self.path)
        ring = self._ring
        if ring is None or not content.has_valid_mac(ring):
            ring = self._unseal(content)
            if not content.has_valid_mac(ring):
                raise KeyringError(
                    f"cannot verify the keyring {self.path}",
                    why="MAC mismatch: the file was modified without the master key",
                    remedy="restore the keyring from a backup, and find out who modified it",
                    key="security.master_key",
                )
        for id, known in self._keys.items():
            if id in content.keys:
                content.keys[id].cipher = known.cipher
        if content.active != self._active:
            self._budget = 0
        self._ring, self._slots, self._stamp = ring, content.slots, stamp
        self._reported_stamp = None
        self._keys, self._active = content.keys, content.active
        self._update_lock_free_snapshot()

    def _unseal(self, content: KeyringContent) -> RingKey:
        """Unseal the ring key with the pending or the current master key."""
        source = self._source
        pending_key = source.read_next()
        if (
            pending_key is not None
            and (ring := _unseal_ring_key_with(pending_key, content)) is not None
        ):
            return ring
        if source.is_missing():
            raise KeyringError(
                f"cannot find the master key {source.path}",
                why="the keyring exists and cannot be unsealed without that key",
                remedy="restore the file from a backup; see the runbook lost-master-key",
                key="security.master_key",
            )
        if (ring := _unseal_ring_key_with(source.read(), content)) is None:
            raise self._wrong_master_key_error(source)
        return ring

    def _wrong_master_key_error(self, source: MasterKeySource) -> KeyringError:
        return KeyringError(
            f"cannot open the keyring {self.path}",
            why=f"{source.reference} is not the master key that sealed the keyring",
            remedy="restore the original master key (or pass the node's --config to this command); see the runbook lost-master-key",
            key="security.master_key",
        )

    def _update_lock_free_snapshot(self) -> None:
        """Refresh the copy of the keyring's state that readers use without the lock."""
        self._view = KeyringSnapshot(
            tuple(self._keys.values()),
            self._keys.get(self._active),
            tuple(str(slot.get("reference")) for slot in self._slots),
        )


def _unseal_ring_key_with(master: MasterKey, content: KeyringContent) -> RingKey | None:
    """Return the key that wraps the data keys, or None if *master* cannot unseal it."""
    if content.slots:
        found = master.unseal(content.slots)
        return None if found is None else found[1]
    legacy = master.legacy_ring_key()
    return legacy if legacy is not None and legacy.check == content.check else None
