"""Writes that QEMU's mirror job misses at its start still reach the destination."""

import pytest

from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.live import mirroring
from novacron.vm.storage import block_nodes
from tests.orchestration.qemu_host import boot_with_disk, ended, shell


def test_which_releases_of_qemu_miss_early_writes():
    assert all(map(block_nodes.misses_early_writes, [(8, 2, 2), (10, 0, 13), (10, 2, 1)]))
    assert not any(map(block_nodes.misses_early_writes, [(7, 2, 22), (11, 0, 0)]))


@pytest.mark.slow
async def test_early_writes_are_copied_again(hosts, monkeypatch):
    monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
    wait_ready = mirroring.wait_ready

    async def lose_an_early_write(guest, mirrors, progress):
        await shell(a, "echo early-write >/mnt/file; sync")
        await wait_ready(guest, mirrors, progress)
        # The destination now is as if the mirror had skipped that cluster.
        (waiting,) = b.power.guests.values()
        async with await mirroring.connect(waiting.directory / mirroring.SOCKET) as stream:
            disk = await mirroring.nbd.Export.open(stream, "root")
            size_bytes = b.inventory.find_vm("web").disks[0].size_bytes
            (offset,) = [
                start + at
                for start in range(0, size_bytes, 1 << 20)
                if (at := bytes(await disk.read(start, 1 << 20)).find(b"early-write")) >= 0
            ]
            await disk.write(offset, b"lost")

    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot_with_disk(a)
        monkeypatch.setattr(mirroring, "wait_ready", lose_an_early_write)
        await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        said = await shell(b, "echo 3 >/proc/sys/vm/drop_caches; cat /mnt/file")
        assert said.split() == ["early-write"]
