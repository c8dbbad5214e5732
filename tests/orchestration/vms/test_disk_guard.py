"""What a full file system under the data directory does to VMs and tasks."""

import pytest
import trio

from novacron.orchestration.requests import OfVm
from novacron.orchestration.vms import disk_guard
from novacron.tasks.record import TaskArguments
from novacron.vm.errors import VmCapacityError
from novacron.vm.live import overlays
from tests.chaos.faults import fill_disk
from tests.orchestration.qemu_host import MIB, Host, create, failure, state, until
from tests.prerequisites import tmpfs

pytestmark = pytest.mark.slow


@pytest.fixture
def host(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_guard, "MIN_POLL_SECONDS", 0.02)
    with tmpfs(tmp_path / "disk", "64m") as disk:
        host = Host(disk / "one")
        host.disk_reserve_bytes = 8 * MIB
        try:
            yield host
        finally:
            host.end()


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
    guest = parts.power.guest_of(parts.inventory.find_vm(name))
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
        with pytest.raises(VmCapacityError):
            await parts.commands.resume(OfVm(vm="web"))
        await parts.commands.pause(OfVm(vm="meanwhile"))
        await until(lambda: len(list(host.root.glob("vm/run/*/no-space-*"))) == 1, "one marker")

    async with host.running(pools=pools) as parts:
        await until(lambda: state(parts, "web")["why"] == why, "the reason")
        free(host)
        await until(lambda: state(parts, "web")["state"] == "running", "the resumption")
        assert reserve_of(parts).usage.held_bytes == 8 * MIB
        assert not await runs(parts, "before")
        assert not await runs(parts, "meanwhile")


async def test_a_paused_vm_may_migrate_as_a_running_one_and_may_run_to_shut_down(host):
    async with host.running() as parts:
        guest = parts.power.guest_of(await create(parts, "web"))
        reserve = reserve_of(parts)
        await fill(host, parts)
        await until(lambda: reserve.paused_vms == ["web"], "the pause")
        assert not await overlays.mark_paused(guest)
        assert await overlays.mark_paused(guest, leaving=True)
        # The migration fails, and its rollback resumes the VM.
        await overlays.recover_guest(guest)
        await until(lambda: guest.stopped_at > guest.resumed_at, "the next pause")
        await until(lambda: guest.state == "paused")

        parts.stop_work("keep the disk reserve")
        await guest.request_shutdown()
        await until(lambda: guest.state == "running")
        await parts.disk_guard._reconcile("")
        assert await runs(parts, "web")
        guest.shutdown_requested_at -= disk_guard.SHUTDOWN_GRACE_SECONDS
        await parts.disk_guard._reconcile("")
        assert not await runs(parts, "web")


class Write(TaskArguments):
    KIND = "test.write"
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
            error = await failure(parts, task)
            assert error["code"] == VmCapacityError.code
            assert f"{host.root.parent} on one" in error["what"]
        assert [task.subject for task in parts.tasks.unfinished()] == ["elsewhere"]
