"""Gives mirrored disks their dirty bitmaps, so that backups and replicas stay incremental."""

from __future__ import annotations

import base64
import logging
import zlib
from collections.abc import Sequence
from functools import partial

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.peers import TIMEOUT_SECONDS, Peers
from novacron.orchestration.host import Host
from novacron.orchestration.migration.messages import MigrationRef
from novacron.orchestration.migration.mirrors import exports_of
from novacron.units import GIB, MIB
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmNotFoundError
from novacron.vm.live import bitmap_files
from novacron.vm.live.mirroring import Mirror
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm
from novacron.vm.storage import bitmaps
from novacron.vm.storage.drivers import driver_for

log = logging.getLogger("novacron.vm")

MAX_FILE_BYTES = 256 * MIB  # a bitmap takes at most 2 MiB per TiB of disk
MIN_FREE_BYTES = 16 * MIB
DISK_BYTES_PER_TIMEOUT = 256 * GIB  # whose bitmaps take 512 KiB each


class DiskRef(MigrationRef):
    disk: str


class BitmapFile(PeerMessage):
    content: str  # deflate, then base64


OFFER = PeerCall("vm.bitmaps", DiskRef, Empty)
FETCH = PeerCall("vm.bitmaps.fetch", DiskRef, BitmapFile)


class BitmapTransfer:
    def __init__(self, host: Host, peers: Peers) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._peers = peers
        self._offered: dict[DiskRef, tuple[Guest, str, int]] = {}
        """The QEMU, block node and size of each disk whose bitmaps may be fetched now."""
        OFFER.serve(peers, self._receive)
        FETCH.serve(peers, self._serve_file)

    async def send(
        self, vm: Vm, guest: Guest, move: Move, mirrors: Sequence[Mirror], *, is_live: bool
    ) -> None:
        """Call this once *mirrors* are in sync. A failure does not stop the migration."""
        sizes = {disk.name: disk.size_bytes for disk in writable_disks(vm)}
        for mirror in mirrors:
            if mirror.name not in sizes or not await bitmaps.usable(guest, mirror.node):
                continue
            request = DiskRef(move=move.id, id=vm.id, disk=mirror.name)
            self._offered[request] = guest, mirror.node, sizes[mirror.name]
            seconds = _timeout_seconds(sizes[mirror.name])
            try:
                await OFFER.call(self._peers, move.node, request, timeout_seconds=seconds)
            except NovaCronError as exc:
                text = "cannot migrate the dirty bitmaps of disk %s; it will be read in full: %s"
                log.warning(text, mirror.name, exc, extra={"vm": vm.name})
            finally:
                del self._offered[request]
        await self.drop_in_full_pools(vm, guest)
        if is_live:
            # QEMU would store them during the downtime, in files that are then deleted.
            for mirror in (mirror for mirror in mirrors if mirror.name in sizes):
                await bitmaps.keep_in_memory(guest, mirror.node)

    async def drop_in_full_pools(self, vm: Vm, guest: Guest) -> None:
        """QEMU stores its bitmaps at the switchover, which fails if there is no space for them."""
        for disk in writable_disks(vm):
            driver = driver_for(self._pools, disk.pool)
            if not await driver.can_grow(MIN_FREE_BYTES):
                for name in await driver.bitmaps(disk.file, guest):
                    await driver.remove_bitmap(disk.file, name, guest)

    async def _serve_file(self, node: str, request: DiskRef) -> BitmapFile:
        if request not in self._offered:
            raise _unknown_migration_error()
        content = await bitmap_files.save(*self._offered[request])
        packed = await trio.to_thread.run_sync(zlib.compress, content, 1)
        return BitmapFile(content=base64.b64encode(packed).decode())

    async def _receive(self, node: str, request: DiskRef) -> Empty:
        vm, guest = self._inventory.vms.get(request.id), self._power.state(request.id).guest
        if vm is None or guest is None or vm.move is None:
            raise _unknown_migration_error()
        target = exports_of(vm, vm.move.shared).get(request.disk)
        if target is None or vm.move.id != request.move or not vm.is_arriving:
            raise _unknown_migration_error()
        size_bytes = sum(one.size_bytes for one in writable_disks(vm) if one.name == request.disk)
        fetch = partial(self._fetch, vm.move.node, request, _timeout_seconds(size_bytes))
        await bitmap_files.load(guest, target, fetch)
        return Empty()

    async def _fetch(self, node: str, request: DiskRef, timeout_seconds: float) -> bytes:
        file = await FETCH.call(self._peers, node, request, timeout_seconds=timeout_seconds)
        packed = base64.b64decode(file.content)
        inflater = zlib.decompressobj()
        content = await trio.to_thread.run_sync(inflater.decompress, packed, MAX_FILE_BYTES)
        if not inflater.eof:
            # QEMU would read the missing part as unchanged blocks.
            raise VmNotFoundError(
                "the file with the dirty bitmaps is truncated or too large", missing="file"
            )
        return content


def _timeout_seconds(disk_bytes: int) -> float:
    """Return the time for a disk's bitmaps. A QEMU that stalls or a lost peer ends it earlier."""
    return TIMEOUT_SECONDS * (1 + disk_bytes // DISK_BYTES_PER_TIMEOUT)


def _unknown_migration_error() -> VmNotFoundError:
    return VmNotFoundError("the disk is not being migrated", missing="migration")
