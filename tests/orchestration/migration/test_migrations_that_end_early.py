"""A move may be refused or cancelled at any step: the machine runs on, nothing is left, and it can move then."""

import contextlib

import pytest
import trio

from novacron.errors import NetworkError
from novacron.orchestration.availability.drains.requests import DrainNode
from novacron.orchestration.frame.requests import StopVm
from novacron.orchestration.migration import offer_builder
from novacron.orchestration.migration.memory_destination import IncomingMemory
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.errors import VmConflictError, VmUnresponsiveError
from novacron.vm.live import migration, mirroring
from novacron.vm.storage.images.store import index_file
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.migration.test_migrations import move, nothing_is_left, runs
from tests.orchestration.qemu_host import bring, create, ended, state, until
from tests.vm.disk_files import raw_disk
from tests.vm.hung_files import hanging
from tests.vm_names import vm_named
from tests.waiting import DEADLINE


@pytest.mark.slow
@pytest.mark.parametrize(
    "step",
    [
        ("vm.offer", "answer"),
        ("vm.prepare", "answer"),
        ("vm.disk", "stream"),
        ("vm.pages", "stream"),
        ("vm.take", "request"),
        ("vm.take", "answer"),
    ],
)
async def test_one_that_is_cancelled_at_any_step_leaves_nothing(hosts, step):
    board = hosts[0].peers.board
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        reached = trio.Event()

        def look(*place):
            if place == step:
                reached.set()

        board.passing = look
        task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        if step[0] == "vm.offer":
            # The first one asks whether it could.
            reached = trio.Event()
        with trio.fail_after(DEADLINE):
            await reached.wait()
        with contextlib.suppress(VmConflictError):
            await a.tasks.cancel(task.id)
        await until(lambda: not (a.tasks.list("active") or b.tasks.list("active")), "the end")
        there = await runs(b)
        assert await runs(a) != there
        here, name, other = (b, "a", a) if there else (a, "b", b)
        await until(lambda: nothing_is_left(other), "the end of what was prepared")
        await move(here, name)


async def test_one_that_reads_from_a_hung_mount_can_be_cancelled(hosts, tmp_path):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await bring(a, "base", raw_disk(tmp_path / "base.raw"), kind="disk")
        await create(a, "web", image="base", disk_bytes=None)
        await until(lambda: not a.tasks.list("active"), "the end of the import's tasks")
        [image] = a.inventory.images.values()
        with hanging(a.pools.get("local").path_of(index_file(image.id))) as reached:
            task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
            await until(lambda: a.tasks.view(task.id)["progress"]["text"] == "preparing b")
            await until(reached.is_set, "the read of the page index")
            assert (await a.tasks.cancel(task.id))["state"] == "cancelled"
            assert not a.tasks.busy(vm_named(a.inventory, "web").id)
            await until(lambda: not b.tasks.list("active"), "the end of the arrival")
        assert await runs(a)
        await move(a, "b")


async def fails_and_leaves_nothing(a, b):
    task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
    with trio.fail_after(DEADLINE):
        done = await a.tasks.wait_ended(task.id)
    assert done.state == "failed"
    assert done.error["code"] != "task.unexpected"
    await until(lambda: nothing_is_left(b), "the end of what was prepared")
    assert await runs(a)


async def test_one_whose_disk_stream_cannot_connect_fails_with_a_reason(hosts, monkeypatch):
    async def refuse(*_, **options):
        raise NetworkError("cannot connect", why="Connection refused")

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        monkeypatch.setattr(hosts[0].peers, "open_stream", refuse)
        await fails_and_leaves_nothing(a, b)


async def test_one_whose_memory_stream_closes_after_the_last_byte_fails(hosts, monkeypatch):
    """QEMU has nothing left to write then, so only the end of the return path can tell it."""
    finishing, until_done = trio.Event(), migration.wait_completed

    async def wait_for_confirmation(guest):
        finishing.set()
        await until_done(guest)

    async def never_confirm(incoming, stream, lanes):
        while True:
            with trio.move_on_after(0.3) as idle:
                await stream.receive_some()
            if idle.cancelled_caught and finishing.is_set():
                return

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        monkeypatch.setattr(migration, "wait_completed", wait_for_confirmation)
        monkeypatch.setattr(IncomingMemory, "_receive", never_confirm)
        hosts[1].peers.lanes = False
        await fails_and_leaves_nothing(a, b)


@pytest.mark.slow
async def test_one_that_the_destination_cancels_ends_wherever_the_source_waits(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")

        async def cancel_and_stall(*_):
            await b.tasks.cancel(b.tasks.list("active")[0]["id"])
            await trio.sleep_forever()

        monkeypatch.setattr(mirroring, "wait_ready", cancel_and_stall)
        await fails_and_leaves_nothing(a, b)


async def test_a_drain_that_is_cancelled_leaves_the_rest_where_they_run(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db")
        await create(a, "web")
        task = await a.drains.drain(DrainNode(), "test")
        await until(lambda: b.inventory.vms, "an arrival")
        await a.tasks.cancel(task.id)
        await until(lambda: not (a.tasks.list("active") or b.tasks.list("active")), "the end")
        assert len(a.power.all_guests()) + len(b.power.all_guests()) == 2
        assert "web" in {machine.name for machine in a.inventory.vms.values()}
        await ended(a, await a.drains.undrain("test"))
        assert len(a.power.all_guests()) == 2


@pytest.mark.parametrize("stopping", [True, False], ids=["by a task", "by itself"])
async def test_a_migration_is_queued_behind_a_task_that_ends_qemu(hosts, monkeypatch, stopping):
    cpu_of = offer_builder.query_guest_cpu

    async def ends_meanwhile(guest, model):
        await guest.terminate()
        return await cpu_of(guest, model)

    monkeypatch.setattr(offer_builder, "query_guest_cpu", ends_meanwhile)
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", restart="no")
        if not stopping:
            with pytest.raises(VmUnresponsiveError):
                await move(a, "b")
            return
        # It has no operating system, so the task waits for a shutdown that never comes.
        stop = await a.commands.stop(StopVm(vm="web"), "test")
        await until(lambda: a.tasks.view(stop.id)["state"] == "running", "the stop's start")
        await move(a, "b")
        assert (state(b, "web")["state"], list(a.inventory.vms)) == ("stopped", [])
