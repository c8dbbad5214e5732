"""Deleting a snapshot frees space in a pool that has none."""

import contextlib

import pytest
import trio

from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.storage.requests import DeleteSnapshot
from novacron.orchestration.vms import overlays
from tests.orchestration.qemu_host import (
    MIB,
    create,
    disk_path,
    ended,
    layers,
    take,
    until,
)
from tests.prerequisites import tmpfs
from tests.vm.disk_files import content, write
from tests.vm_names import vm_named


@pytest.fixture
def small_pool(host, tmp_path):
    with tmpfs(tmp_path / "small", "32m") as place:
        try:
            yield place
        finally:
            host.end()


def fill(path):
    with contextlib.suppress(OSError), open(path, "ab", buffering=0) as file:
        while file.write(bytes(4096)):
            pass


@pytest.mark.parametrize("running", [False, True], ids=["stopped", "running"])
async def test_a_merge_needs_only_what_differs_and_is_retried(
    host, small_pool, monkeypatch, running
):
    monkeypatch.setattr(overlays, "FIRST_RETRY_SECONDS", 0.1)
    host.without_work.add("retry postponed merges")  # Until the pool has room.
    async with host.running(pools={"small": str(small_pool)}) as parts:

        def disk():
            return disk_path(parts, vm_named(parts.inventory, "web").disks[0])

        async def delete(name):
            fill(small_pool / "filler")
            request = DeleteSnapshot(vm="web", snapshot=name)
            await ended(parts, await parts.snapshots.delete(request, "test"))

        await create(parts, "web", pool="small", disk_bytes=16 * MIB, start=False)
        write(disk(), 0, 4 * MIB, 1)
        await take(parts, "overwritten")
        write(disk(), 0, 2 * MIB, 2)
        await take(parts, "apart")
        write(disk(), 8 * MIB, 3 * MIB, 3)
        expected = content(disk(), 0, 16 * MIB)
        if running:
            await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        await delete("overwritten")
        assert len(layers(parts)) == 2
        await delete("apart")
        assert len(layers(parts)) == 2
        assert not vm_named(parts.inventory, "web").snapshots
        (small_pool / "filler").unlink()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(parts.overlays.controller.run)
            await until(lambda: len(list(disk().parent.iterdir())) == 1, "the merge")
            await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
            nursery.cancel_scope.cancel()
        assert content(disk(), 0, 16 * MIB) == expected
