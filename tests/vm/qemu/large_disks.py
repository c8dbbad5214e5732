"""A VM on the bare hypervisor, whose large disks have their tables and take no space."""

from __future__ import annotations

import contextlib
import struct

import trio

from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import overlays
from novacron.vm.live.overlays import OverlaySwitch
from novacron.vm.qemu import local_processes
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from tests.waiting import DEADLINE

MIB, GIB = 1024**2, 1024**3
CLUSTER = 64 * 1024
SPAN = 512 * MIB  # of a disk, for each second-level table


def write_qcow2(path, size_bytes, backing, first_sector, cluster):
    """Write a file in which every table exists, as a hole. Nothing may write to its disk."""
    count, name = size_bytes // (cluster * cluster // 8), backing.encode()
    first_table = 8 * cluster
    header = struct.pack(
        ">4sIQIIQIIQQIIQQQQII",
        *(b"QFI\xfb", 3, 512 if name else 0, len(name), cluster.bit_length() - 1, size_bytes, 0),
        *(count, 2 * cluster, cluster, 1, 0, 0, 0, 0, 0, 4, 104),
    )
    if name:
        header += struct.pack(">II8s", 0xE2792ACA, 5, b"qcow2")
    with open(path, "wb") as file:
        file.write(header.ljust(512, b"\0") + name)
        file.seek(2 * cluster)
        file.write(struct.pack(f">{count}Q", *(first_table + n * cluster for n in range(count))))
        if first_sector:
            file.seek(7 * cluster)
            file.write(first_sector)
            file.seek(first_table)
            file.write(struct.pack(">Q", 7 * cluster))
        file.truncate(first_table + count * cluster)


class LargeVm:
    def __init__(self, settings, data, sizes, boot_sector=b""):
        self.pools = Pools(settings, data)
        self.hypervisor = Hypervisor(
            settings, data, self.pools, local_processes, lambda guest: None
        )
        self.vm = Vm(name="db", memory_bytes=64 * MIB, machine_type="pc", cpu_model="qemu64")
        self._sizes, self._boot_sector, self._depth = sizes, boot_sector, 0

    async def create(self, cluster=CLUSTER):
        assert await self.pools.prepare() == []
        await driver_for(self.pools, "local").create_vm(self.vm.id)
        await self.snapshot(cluster=cluster)

    async def snapshot(self, guest=None, cluster=CLUSTER):
        """Put a new file on top of each disk."""
        self._depth += 1
        disks = []
        for number, size_bytes in enumerate(self._sizes):
            file = f"machines/{self.vm.id}/d{number}_{self._depth}.qcow2"
            below = f"d{number}_{self._depth - 1}.qcow2" if self._depth > 1 else ""
            path = self.pools.get("local").path_of(file)
            write_qcow2(path, size_bytes, below, b"" if below else self._boot_sector, cluster)
            disks.append(
                Disk(name=f"d{number}", file=file, size_bytes=size_bytes, slot=10 + number)
            )
        if guest is not None:
            driver, switches = driver_for(self.pools, "local"), []
            for old, new in zip(self.vm.disks, disks, strict=True):
                await self.hypervisor.grant_volume_access("local", new.file)
                switches.append(OverlaySwitch(driver, old.file, new.file))
            await overlays.switch_overlays(guest, switches)
        self.vm = self.vm.model_copy(update={"disks": tuple(disks)})

    @contextlib.asynccontextmanager
    async def paused(self):
        guest = await self.hypervisor.start(self.vm, {}, paused=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(guest.supervise)
            try:
                await guest.wait_started(DEADLINE)
                assert not guest.ended.is_set(), self.hypervisor.last_error(self.vm.id)
                yield guest
            finally:
                await guest.kill()
