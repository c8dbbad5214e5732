"""What a full file system under the data directory does to VMs and tasks."""

import pytest
import trio

from novacron.orchestration.availability.replication import service
from novacron.orchestration.checks.doctor.disk import check_disk
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.vms import disk_guard
from novacron.tasks.record import TaskArguments
from novacron.vm.errors import VmCapacityError, VmError
from novacron.vm.live import mirroring
from tests.chaos.faults import fill_disk
from tests.orchestration.qemu_host import MIB, Host, create, ended, failure, state, until
from tests.orchestration.replicas import hurry, next_round
from tests.orchestration.twins import Switchboard
from tests.prerequisites import tmpfs
from tests.tasks.plain_traits import PLAIN
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow


@pytest.fixture
def host(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_guard, "MIN_POLL_SECONDS", 0.02)
    monkeypatch.setattr(disk_guard, "REFILL_DELAY_SECONDS", 0)
    with tmpfs(tmp_path / "disk", "64m") as disk:
        host = Host(disk / "one")
        host.disk_reserve_bytes = 8 * MIB
        try:
            yield host
        finally:
            host.end()


@pytest.fixture
def other(host, new_data_directory):
    """A second node, with enough space."""
    board, other = Switchboard(), Host(new_data_directory().root)
    host.peers, other.peers = board.node("one"), board.node("two")
    yield other
    other.end()


def reserve_of(parts):
    return parts.disk_guard._reserve


async def fill(host, parts):
    reserve = reserve_of(parts)
    await until(lambda: reserve.usage.held_bytes == 8 * MIB, "the whole reserve")
    fill_disk(host.root.parent)
    await until(lambda: reserve.is_full and reserve.usage.free_bytes > MIB, "the margin")


def free(host):
    (host.root.parent / "filler").unlink()


async def runs(parts, name):
    guest = parts.power.guest_of(vm_named(parts.inventory, name))
    return (await guest.execute("query-status"))["running"]


async def test_only_the_vms_that_the_node_has_paused_resume_even_after_a_restart(host, tmp_path):
    (tmp_path / "other").mkdir()
    pools = {"other": str(tmp_path / "other")}
    async with host.running(pools=pools) as parts:
        for name in ("web", "before", "meanwhile"):
            await create(parts, name)
        await create(parts, "elsewhere", pool="other")
        await parts.commands.pause(OfVm(vm="before"))
        await fill(host, parts)
        await until(lambda: reserve_of(parts).paused_vms == ["meanwhile", "web"], "the pause")
        assert not await runs(parts, "web")
        assert await runs(parts, "elsewhere")
        why = f"no space left in file system {host.root.parent} on one"
        assert state(parts, "web")["why"] == why
        assert (await check_disk(reserve_of(parts))).code == "disk.full"
        with pytest.raises(VmCapacityError):
            await parts.commands.resume(OfVm(vm="web"))
        await parts.commands.pause(OfVm(vm="meanwhile"))
        await until(lambda: len(list(host.root.glob("vm/run/*/no-space-*"))) == 1, "one marker")

    async with host.running(pools=pools) as parts:
        await until(lambda: state(parts, "web")["why"] == why, "the reason")
        free(host)
        await until(lambda: state(parts, "web")["state"] == "running", "the resumption")
        assert reserve_of(parts).usage.held_bytes == 8 * MIB
        assert (await check_disk(reserve_of(parts))).status == "ok"
        assert not await runs(parts, "before")
        assert not await runs(parts, "meanwhile")


async def test_a_paused_vm_may_run_to_shut_down(host):
    async with host.running() as parts:
        guest = parts.power.guest_of(await create(parts, "web"))
        reserve = reserve_of(parts)
        await fill(host, parts)
        await until(lambda: reserve.paused_vms == ["web"], "the pause")
        parts.stop_work("keep the disk reserve")
        await guest.request_shutdown()
        await until(lambda: guest.state == "running")
        await parts.disk_guard._reconcile("")
        assert await runs(parts, "web")
        guest.shutdown_requested_at -= disk_guard.SHUTDOWN_GRACE_SECONDS
        await parts.disk_guard._reconcile("")
        assert not await runs(parts, "web")


async def test_a_paused_vm_keeps_its_replica_and_resumes_where_it_migrates(
    host, other, monkeypatch
):
    monkeypatch.setattr(service, "POLL_INTERVAL_SECONDS", 0.02)
    async with host.running() as one, other.running() as two:
        vm = await create(one, "db", replicate_seconds=3600)
        await next_round(one)
        await fill(host, one)
        await until(lambda: reserve_of(one).paused_vms == ["db"], "the pause")
        await hurry(one)
        await until(lambda: state(one, "db")["replica"]["why"], "a failed round")
        why = state(one, "db")["replica"]["why"]
        assert f"{host.root.parent} on one" in why
        assert "two:" not in why
        assert not one.replication._rounds[vm.id].failures["two"]

        await ended(one, await one.migration.migrate(MigrateVm(vm="db", to="two"), "test"))
        assert await runs(two, "db")


async def test_a_migration_ends_when_its_destination_fills_up(host, other, monkeypatch):
    copying = trio.Event()

    async def copy_until_the_destination_gives_up(*arguments):
        copying.set()
        await until(lambda: not one.tasks.unfinished(), "the end of the arrival")
        raise VmError("cannot mirror a disk")

    monkeypatch.setattr(mirroring, "wait_ready", copy_until_the_destination_gives_up)
    async with host.running() as one, other.running() as two:
        await create(two, "web")
        task = await two.migration.migrate(MigrateVm(vm="web", to="one"), "test")
        await copying.wait()
        await fill(host, one)
        error = await failure(two, task)
        assert error["code"] == VmCapacityError.code
        assert f"{host.root.parent} on one" in error["what"]
        assert await runs(two, "web")


class Write(TaskArguments):
    KIND = "test.write"
    TRAITS = PLAIN
    pool: str


async def test_a_task_that_writes_to_the_full_disk_fails_and_new_ones_are_refused(host, tmp_path):
    (tmp_path / "other").mkdir()
    async with host.running(pools={"other": str(tmp_path / "other")}) as parts:
        admitted = []

        async def write(context, arguments):
            await parts.pools.require_space(parts.pools.get(arguments.pool), MIB, "a copy")
            admitted.append(arguments.pool)
            await trio.sleep_forever()

        parts.tasks.register(Write, write)
        here = await parts.tasks.enqueue(Write(pool="local"), "here")
        await parts.tasks.enqueue(Write(pool="other"), "elsewhere")
        await until(lambda: len(admitted) == 2, "the start of both")
        await fill(host, parts)
        later = await parts.tasks.enqueue(Write(pool="local"), "later")
        for task in (here, later):
            with trio.fail_after(DEADLINE):
                error = await failure(parts, task)
            assert error["code"] == VmCapacityError.code
            assert f"{host.root.parent} on one" in error["what"]
        assert [task.subject for task in parts.tasks.unfinished()] == ["elsewhere"]
