"""The node's copy of the cluster's Ceph pools, with which its VMs start without a quorum.

The Ceph client is imported with the first pool.
"""

from __future__ import annotations

import base64
import logging
import secrets
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron.data_directory import DataDirectory
from novacron.durable import make_directory, write_durably
from novacron.errors import NovaCronError
from novacron.files.stored import Stored
from novacron.log.redaction import register_secret
from novacron.pacing import stalls
from novacron.vm.storage.files import remove_directory_tree
from novacron.vm.storage.pool import DIRECTORY_MODE
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.rbd.settings import CephSettings

if TYPE_CHECKING:
    from novacron.security.keys.keyring import Keyring
    from novacron.vm.storage.rbd.server import RbdServer

log = logging.getLogger("novacron.vm")

SETTINGS_FILE: Final = "settings.json"
FORMER_CONFIG_FILE: Final = "ceph.conf"
"""Earlier releases kept the key in it."""
FIRST_CONTACT_SECONDS: Final = 22.0  # below ``api.request_timeout``


class _Saved(Stored):
    settings: CephSettings
    node: str
    encrypted_key: str = ""
    """Under the node's keyring, in base64; the key in ``settings`` is then empty."""


async def initialize_pool(name: str, settings: CephSettings) -> CephSettings:
    """Try *settings*, and return them with the pool's identity. Raises VmError."""
    from novacron.vm.storage.rbd.client import unreachable_error
    from novacron.vm.storage.rbd.server import RbdServer

    register_secret(settings.key)
    with tempfile.TemporaryDirectory(prefix="novacron-") as directory:
        server = RbdServer(name, Path(directory), settings, "new")
        try:
            with stalls.move_on_after(FIRST_CONTACT_SECONDS):
                return settings.model_copy(update={"id": await server.initialize()})
        finally:
            await server.close()
    raise unreachable_error(name)


def _context(pool: str) -> bytes:
    return f"key of Ceph pool {pool}".encode()


class SavedRbdPools:
    """*keyring* encrypts the keys; it is None on a node without the component security."""

    def __init__(self, data: DataDirectory, pools: Pools, keyring: Keyring | None = None) -> None:
        self._keyring = keyring
        self._root = data.root / "vm" / "rbd"
        self._pools = pools
        self._lock = trio.Lock()
        self.servers: dict[str, RbdServer] = {}

    def is_directory_pool(self, name: str) -> bool:
        pool = self._pools.configured().get(name)
        return pool is not None and pool.driver_name != "rbd"

    async def load(self) -> None:
        for path in await trio.to_thread.run_sync(sorted, self._root.glob(f"*/{SETTINGS_FILE}")):
            try:
                saved = await trio.to_thread.run_sync(self._read, path.parent)
            except (OSError, ValueError, NovaCronError):
                log.warning("%s is unreadable; the pool needs the cluster state", path)
            else:
                self._add(path.parent.name, saved)

    def _read(self, directory: Path) -> _Saved:
        """Return a pool with its key, and encrypt a key that an earlier release has saved."""
        saved = _Saved.model_validate_json((directory / SETTINGS_FILE).read_bytes())
        if saved.encrypted_key and self._keyring is not None:
            encrypted = base64.b64decode(saved.encrypted_key)
            key = self._keyring.decrypt(encrypted, _context(directory.name)).decode()
            return _Saved(settings=saved.settings.model_copy(update={"key": key}), node=saved.node)
        try:
            self._write(directory, saved)
        except (OSError, NovaCronError) as exc:
            log.warning("cannot encrypt the key of Ceph pool %s: %s", directory.name, exc)
        return saved

    def _add(self, name: str, saved: _Saved) -> None:
        from novacron.vm.storage.rbd.server import RbdServer

        register_secret(saved.settings.key)
        if self.is_directory_pool(name):
            log.error("ignoring the Ceph pool %s: vm.pools has a directory of that name", name)
            return
        self.servers[name] = RbdServer(name, self._root / name, saved.settings, saved.node)
        self._pools.add(self.servers[name].pool)

    async def save(self, name: str, settings: CephSettings | None) -> None:
        """Add, update or remove a pool. Raises OSError or StorageFailedError."""
        async with self._lock:
            server = self.servers.get(name)
            if server is not None and (settings is None or settings.id != server.pool.id):
                self._pools.remove(name)
                await self.servers.pop(name).close()
                await remove_directory_tree(self._root / name)
                server = None
            if settings is None or (server is not None and server.client.settings == settings):
                return
            saved = _Saved(settings=settings, node=server.node if server else secrets.token_hex(8))
            await trio.to_thread.run_sync(self._write, self._root / name, saved)
            if server is None:
                self._add(name, saved)
            else:
                register_secret(settings.key)
                server.client.settings = settings  # for the next connection

    def _write(self, directory: Path, saved: _Saved) -> None:
        for path in (self._root.parent, self._root, directory):
            make_directory(path, DIRECTORY_MODE)
        if self._keyring is not None:
            key = self._keyring.encrypt(saved.settings.key.encode(), _context(directory.name))
            saved = _Saved(
                settings=saved.settings.model_copy(update={"key": ""}),
                node=saved.node,
                encrypted_key=base64.b64encode(key).decode(),
            )
        (directory / FORMER_CONFIG_FILE).unlink(missing_ok=True)
        write_durably(directory / SETTINGS_FILE, saved.model_dump_json().encode())

    async def close(self) -> None:
        for server in list(self.servers.values()):
            await server.close()
