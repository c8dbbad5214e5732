"""Chooses the ``aio`` of a VM's disks: what the file system, the kernel and QEMU all support."""

from __future__ import annotations

import errno
import logging
import os

import trio

from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import VmError
from novacron.vm.qemu import disk_io, later_aio
from novacron.vm.qemu.command_line import SANDBOX
from novacron.vm.qemu.cpu_probe import parse_replies, query_qemu
from novacron.vm.qemu.disk_io import DiskIo
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.installation import Qemu
from novacron.vm.qemu.launcher import PROGRAM, Launcher
from novacron.vm.spec import Disk
from novacron.vm.storage import mounts
from novacron.vm.storage.direct_support import why_not_direct
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.vm")

MODE = "native"
TIMEOUT_SECONDS = hang_timeout(20.0)


async def is_native(pools: Pools, pool: Pool, *, direct: bool = True) -> bool:
    """Return whether ``aio=native`` suits the file system of *pool*."""
    if not pool.capabilities.on_file_system:
        return False
    found = await pools.in_thread(pool, lambda one: mounts.file_system_of(one.vms))
    return disk_io.suits_native_aio(found, direct=direct)


class AioProbe:
    """Probes through the launcher, so with QEMU's user, limits and sandbox."""

    def __init__(self, launcher: Launcher, pools: Pools) -> None:
        self._launcher = launcher
        self._pools = pools
        self._supported: set[Qemu] = set()
        self._has_logged = False

    async def choose(self, qemu: Qemu, disks: list[Disk], *, direct: bool) -> DiskIo:
        """Return the choices for a QEMU that is about to open *disks*."""
        if qemu.version < disk_io.FIRST_AIO_VERSION:
            return DiskIo()
        directories = {
            os.path.dirname(path): self._pools.get(disk.pool)
            for disk in disks
            for path in driver_for(self._pools, disk.pool).volume_file_paths(disk.file)
        }
        aio = {}
        for directory, pool in directories.items():
            if (
                await is_native(self._pools, pool, direct=direct)
                and not await why_not_direct(self._pools, pool)
                and await self._is_usable(qemu)
            ):
                aio[directory] = MODE
        return DiskIo(aio)

    async def choose_later(self, qemu: Qemu, guest: Guest, disk: Disk) -> None:
        """Choose for a *disk* that a running QEMU is about to open in another pool."""
        known = await trio.to_thread.run_sync(later_aio.load, guest.directory, guest.process)
        if known is not None and (chosen := (await self.choose(qemu, [disk], direct=True)).aio):
            aio = {**known, **chosen}
            await trio.to_thread.run_sync(later_aio.save, guest.directory, guest.process, aio)

    async def _is_usable(self, qemu: Qemu) -> bool:
        why = f"the probe timed out after {TIMEOUT_SECONDS:g} s"
        with stalls.move_on_after(TIMEOUT_SECONDS):
            try:
                # At every start: running VMs use up what the kernel grants.
                answer = (await self._launcher.run_and_capture(str(PROGRAM), "aio", MODE)).strip()
                if answer == "ok":
                    why = await self._why_qemu_refuses(qemu)
                else:
                    why = answer or "the probe exited without a message"
            except (VmError, OSError, ValueError) as exc:
                why = str(exc)
            if not why:
                return True
        if why == os.strerror(errno.EAGAIN):
            log.warning(
                "a VM's disks do not get aio=%s, and may use the page cache, because the host's "
                "limit on asynchronous I/O is used up: raise fs.aio-max-nr, and restart the VM",
                MODE,
            )
        elif not self._has_logged:
            self._has_logged = True
            log.info("disks cannot use aio=%s: %s", MODE, why)
        return False

    async def _why_qemu_refuses(self, qemu: Qemu) -> str:
        if qemu in self._supported:
            return ""
        argv = [qemu.path, "-nodefaults", "-no-user-config", "-display", "none"]
        argv += ["-sandbox", SANDBOX, "-machine", "none"]
        file = {"driver": "file", "node-name": "probe", "filename": qemu.path, "locking": "off"}
        file_options = {**file, "read-only": True, **disk_io.aio_options(MODE)}
        output, replies = await query_qemu(self._launcher, argv, [("blockdev-add", file_options)])
        if not parse_replies(replies):
            return output.strip() or "QEMU exited without a message"
        self._supported.add(qemu)
        return ""
