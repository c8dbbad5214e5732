"""A drain's dry run counts the disks as they are once it has displaced a backup and a round."""

import contextlib

import pytest

from novacron.orchestration.host.claim_rules import Use
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import TakeSnapshot
from novacron.units import MIB
from tests.orchestration.qemu_host import bring, create, do
from tests.orchestration.replicas import write
from tests.orchestration.sites.rounds.test_vms import idle

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("base", ["nothing", "image", "snapshot"])
async def test_temporary_snapshots_take_no_space_on_the_destination(hosts, tmp_path, base):
    async with hosts[0].running() as a, hosts[1].running() as b:
        if base == "image":
            (path := tmp_path / "base.raw").write_bytes(b"\0\xff" * 2 * MIB)
            for parts in (a, b):
                await bring(parts, "base", path, "disk")
        vm = await create(a, "db", disk_bytes=32 * MIB, image="base" if base == "image" else None)
        if base == "snapshot":
            await write(a, "write -P 9 0 4M")
            await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="kept"))
        request = MigrateVm(vm="db", to=b.context.own.name)
        async with contextlib.AsyncExitStack() as readers:
            for name in ("backup-1", "site-1"):
                await write(a, "write -P 1 0 8M")
                await readers.enter_async_context(a.temporary_snapshots.reading(vm, name))
                await a.temporary_snapshots.create(vm, name, "test")
            await write(a, "write -P 2 6M 4M")
            planned = await a.migration.plan(request, Use.DRAIN)
            [disk] = (await a.migration.estimate_load(request, Use.DRAIN)).disks
        await idle(a)
        assert planned == pytest.approx(await a.migration.plan(request, Use.DRAIN), abs=MIB)
        assert disk.data_bytes >= 10 * MIB, "the forecast of time leaves out what will be merged"
