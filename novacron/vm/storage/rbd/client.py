"""The node's side of :mod:`novacron.vm.storage.rbd.worker`."""

from __future__ import annotations

import contextlib
import errno
import math
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Final
from weakref import WeakSet

import trio

from novacron.system.memory_file import MemoryFile
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError, VmNotFoundError
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.rbd import worker
from novacron.vm.storage.rbd.settings import CephSettings

SYSTEM_PYTHON: Final = "/usr/bin/python3"
CALL_TIMEOUT_SECONDS: Final = 120.0  # without a reply or a report of progress
SLOW_CALL_TIMEOUT_SECONDS: Final = 86400.0
# They grow with the image. librbd reports no progress while it walks a parent without an object map.
_SLOW_CALLS: Final = ("flatten", "regions", "remove", "resize")
INSTALL_HINT: Final = "on Debian and Ubuntu: apt install python3-rados python3-rbd qemu-block-extra"


def unreachable_error(pool: str, why: str = "Ceph is not responding") -> PoolUnavailableError:
    return PoolUnavailableError(
        f"cannot use pool {pool}",
        why=why,
        remedy="run `ceph status`, and check the network from this host to the monitors and OSDs",
    )


def full_error(pool: str, data_pool: str = "") -> VmCapacityError:
    return VmCapacityError(
        f"cannot use pool {pool}",
        why=f"its data pool {data_pool} in Ceph is full" if data_pool else "the Ceph pool is full",
        remedy="see `ceph df detail`; raise the quota, add OSDs, or purge the trash",
    )


class CephClient:
    """Starts the worker on demand, and again after it has exited or the settings have changed."""

    def __init__(self, pool: str, settings: CephSettings) -> None:
        self.pool = pool
        self.settings = settings
        self._configs: dict[str, MemoryFile] = {}
        self._worker: tuple[trio.Process, socket.socket] | None = None
        self._worker_settings = settings
        self._wires: WeakSet[socket.socket] = WeakSet()
        self._starting = trio.Lock()
        # Calls that wait for Ceph must not use up the threads of other pools.
        self.threads = trio.CapacityLimiter(math.inf)

    @property
    def config(self) -> str:
        """The path of a ``ceph.conf`` with the key, for the worker and qemu-img."""
        # Former ones stay: a process that has just been given one may not have read it yet.
        if (text := self.settings.config_text()) not in self._configs:
            self._configs[text] = MemoryFile(text)
        return self._configs[text].path

    async def connect(self) -> Connection:
        ours, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as on_error:
            on_error.callback(ours.close)
            try:
                async with self._starting:
                    if self._worker is None or self._worker[0].poll() is not None or self._is_old():
                        await self.close()
                        self._worker_settings = self.settings
                        self._worker = await self._start_worker()
                    socket.send_fds(self._worker[1], [b"."], [theirs.fileno()])
                    self._wires.add(ours)
            except OSError as exc:
                raise unreachable_error(self.pool, f"the Ceph client failed: {exc}") from exc
            on_error.pop_all()
        return Connection(self, ours)

    def _is_old(self) -> bool:
        """Return whether the worker has read earlier settings, and can end without failing a call."""
        changed = self._worker_settings != self.settings
        return changed and all(wire.fileno() < 0 for wire in self._wires)

    async def _start_worker(self) -> tuple[trio.Process, socket.socket]:
        python = SYSTEM_PYTHON if os.access(SYSTEM_PYTHON, os.X_OK) else sys.executable
        arguments = self.config, self.settings.user, self.settings.rbd_pool
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        with theirs, trio.CancelScope(shield=True):
            process = await trio.lowlevel.open_process(
                [python, "-I", worker.__file__, *arguments],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env={},
            )
        return process, ours

    @contextlib.asynccontextmanager
    async def connected(self) -> AsyncIterator[Connection]:
        with contextlib.closing(await self.connect()) as connection:
            yield connection

    async def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of :class:`worker.Session`. Raises VmError."""
        async with self.connected() as connection:
            return await connection.call(method, *arguments)

    async def close(self) -> None:
        """Kill the worker, which fails its calls and drops the writes that it has queued."""
        if self._worker is not None:
            (process, control), self._worker = self._worker, None
            control.close()
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()

    def error_from(self, reply: dict[str, Any]) -> VmError:
        what, number, why = f"cannot use pool {self.pool}", reply["errno"], reply["error"]
        user, rbd_pool = f"client.{self.settings.user}", self.settings.rbd_pool
        data_pool = reply["data_pool"] or self.settings.options.get(worker.DATA_POOL_OPTION)
        if number == errno.ENOPKG:
            return PoolUnavailableError(
                what, why="Ceph's Python bindings are not installed", remedy=INSTALL_HINT
            )
        if number in (errno.EPERM, errno.EACCES):
            names = dict.fromkeys((rbd_pool, data_pool or rbd_pool))
            caps = ", ".join(f"profile rbd pool={name}" for name in names)
            return PoolUnavailableError(
                what,
                why=f"Ceph denies access to {user}: {why}",
                remedy=f"check the keyring, and run: ceph auth caps {user} mon 'profile rbd' osd '{caps}'",
            )
        if number == errno.ENOENT and not reply["connected"]:
            return PoolUnavailableError(
                what, why=f"Ceph has no pool {rbd_pool}", remedy="see `ceph osd pool ls`"
            )
        if number == errno.ENXIO and data_pool:
            return PoolUnavailableError(
                what,
                why=f"Ceph has no pool {data_pool}, which rbd_default_data_pool names",
                remedy="see `ceph osd pool ls`",
            )
        if number == errno.ENOENT:
            return VmNotFoundError(
                what, why=why, remedy="run `novacron pool check`", missing="volume"
            )
        if number in (errno.ENOSPC, errno.EDQUOT):
            return full_error(self.pool)
        if number == errno.ECANCELED:
            return VmConflictError(
                what,
                why="another node has taken over the VM's disks",
                remedy="find the VM with `novacron vm list`",
            )
        if number == errno.ETIMEDOUT:
            return unreachable_error(self.pool)
        if number in (errno.EBUSY, errno.ESTALE):  # ESTALE: another client is removing the image
            return VmConflictError(what, why=why, remedy="see `rbd status`")
        return unreachable_error(self.pool, why)


class Connection:
    """Makes one call at a time, and is unusable after a cancelled one."""

    def __init__(self, client: CephClient, wire: socket.socket) -> None:
        self._client = client
        self._wire = wire

    def call_blocking(self, method: str, *arguments: Any, data: bytes = b"") -> Any:
        try:
            # A copy, because closing the socket must not free its number under this thread.
            with self._wire.dup() as wire:
                slow = method in _SLOW_CALLS
                wire.settimeout(SLOW_CALL_TIMEOUT_SECONDS if slow else CALL_TIMEOUT_SECONDS)
                worker.send_frame(wire, [method, *arguments], data)
                reply = worker.PROGRESS
                while reply == worker.PROGRESS:
                    reply, data = worker.receive_frame(wire)
        except OSError as exc:
            raise unreachable_error(self._client.pool) from exc
        if "error" in reply:
            raise self._client.error_from(reply)
        return data if method == "read" else reply["result"]

    async def call(self, method: str, *arguments: Any, data: bytes = b"") -> Any:
        return await trio.to_thread.run_sync(
            partial(self.call_blocking, method, *arguments, data=data),
            abandon_on_cancel=True,
            limiter=self._client.threads,
        )

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._wire.shutdown(socket.SHUT_RDWR)
        self._wire.close()
