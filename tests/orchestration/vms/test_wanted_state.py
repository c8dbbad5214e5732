"""A VM reaches the state that its operator asked for last, whatever holds it meanwhile."""

import os
import shutil
import signal

import pytest
import trio

from novacron.database.host_records import Put
from novacron.orchestration.frame.requests import DeleteVm, OfVm, RestartVm, StopVm
from novacron.orchestration.vms.power_commands import StartTask
from novacron.tasks.record import TaskArguments
from novacron.vm.errors import VmConflictError
from novacron.vm.qemu.guest import Guest
from tests.orchestration.qemu_host import bring, create, ended, state, until
from tests.tasks.plain_traits import PLAIN
from tests.waiting import DEADLINE

SUSPENDING_BOOT_SECTOR = bytes.fromhex("b07ee670e4713c5a740fb07ee670b05ae671ba0406b80024eff4ebfd")
"""Enters S3 once, and halts after the wake-up."""


class Hold(TaskArguments):
    KIND = "test.hold"
    TRAITS = PLAIN


async def hold(parts, vm, then=None):
    """Queue a task that holds *vm* until the returned event is set."""
    release = trio.Event()

    async def run(context, arguments):
        await release.wait()
        if then is not None:
            await then()
        await context.commit()

    parts.tasks.register(Hold, run)
    await parts.tasks.enqueue(Hold(), vm.name, holds=[vm.id])
    return release


def slow_down_launches(parts, monkeypatch):
    """Returns an event that the next launch of a QEMU sets."""
    launch, launching = parts.hypervisor.start, trio.Event()

    async def slow_launch(*arguments, **options):
        launching.set()
        await trio.sleep(0.3)
        return await launch(*arguments, **options)

    monkeypatch.setattr(parts.hypervisor, "start", slow_launch)
    return launching


async def stop(parts, **options):
    return await parts.commands.stop(StopVm(vm="web", **options), "test")


def power_state(parts):
    return state(parts, "web")["state"], state(parts, "web")["wanted"]


async def test_a_forced_stop_ends_earlier_power_tasks_and_a_later_start_wins(host):
    async with host.running() as parts:
        await create(parts, "web")
        pid = state(parts, "web")["pid"]
        tasks = [
            await stop(parts, timeout=3600),
            await parts.commands.start(OfVm(vm="web"), "test"),
            await parts.commands.restart(RestartVm(vm="web"), "test"),
            await stop(parts, force=True),
            await parts.commands.start(OfVm(vm="web"), "test"),
        ]
        states = [(await parts.tasks.wait_ended(task.id)).state for task in tasks]
        assert states == ["done", "cancelled", "cancelled", "done", "done"]
        assert power_state(parts) == ("running", "running")
        assert state(parts, "web")["pid"] != pid


async def test_a_forced_stop_acts_beside_a_task_and_outlasts_what_that_starts(host):
    async with host.running() as parts:
        vm = await create(parts, "web")
        queued = []

        async def start_again():
            await parts.power.start(vm)
            # As a rollback does.
            queued.append(await parts.tasks.enqueue(StartTask(id=vm.id), "web", holds=[vm.id]))

        release = await hold(parts, vm, start_again)
        forced = await stop(parts, force=True)
        await until(lambda: state(parts, "web")["pid"] is None)
        release.set()
        await ended(parts, forced)
        await ended(parts, queued[0])
        assert power_state(parts) == ("stopped", "stopped")


async def test_a_forced_stop_during_a_launch_leaves_no_qemu(host, monkeypatch):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        launching = slow_down_launches(parts, monkeypatch)
        start = await parts.commands.start(OfVm(vm="web"), "test")
        await launching.wait()
        await ended(parts, await stop(parts, force=True))
        assert (await parts.tasks.wait_ended(start.id)).error is None
        assert power_state(parts) == ("stopped", "stopped")
        assert await parts.hypervisor.find_own(vm.id) is None


async def test_forced_restart_and_delete_do_not_wait_for_a_graceful_stop(host):
    async with host.running() as parts:
        await create(parts, "web")
        with trio.fail_after(DEADLINE):
            await stop(parts, timeout=3600)
            restart = await parts.commands.restart(RestartVm(vm="web", force=True), "test")
            await ended(parts, restart)
            assert power_state(parts) == ("running", "running")
            await stop(parts, timeout=3600)
            await ended(parts, await parts.vms.delete(DeleteVm(vm="web", force=True), "test"))
        assert not parts.vms.list()


async def test_a_graceful_stop_asks_again(host, monkeypatch):
    presses = []

    async def heed_the_third(guest):
        presses.append(guest.name)
        if len(presses) == 3:
            await guest.execute("quit")

    monkeypatch.setattr("novacron.orchestration.host.power.PRESS_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(Guest, "request_shutdown", heed_the_third)
    async with host.running() as parts:
        await create(parts, "web")
        await ended(parts, await stop(parts))
        assert power_state(parts) == ("stopped", "stopped")


async def test_a_restart_waits_for_a_task_that_came_during_its_delay(host):
    host.orchestration["restart_delay"] = 0.5
    async with host.running() as parts:
        vm = await create(parts, "web")
        os.kill(state(parts, "web")["pid"], signal.SIGKILL)
        await until(lambda: state(parts, "web")["restarts"] == 1)
        release = await hold(parts, vm)
        await until(lambda: Hold.KIND in state(parts, "web")["why"])
        release.set()
        await until(lambda: power_state(parts) == ("running", "running"))


async def test_a_task_waits_for_a_restart_that_is_under_way(host, monkeypatch):
    async with host.running() as parts:
        vm = await create(parts, "web")
        launching, seen = slow_down_launches(parts, monkeypatch), []

        async def look():
            seen.append(state(parts, "web")["state"])

        os.kill(state(parts, "web")["pid"], signal.SIGKILL)
        await launching.wait()
        (await hold(parts, vm, look)).set()
        await until(lambda: seen)
        assert seen == ["running"]


async def test_a_vm_waits_for_its_pool_at_boot_and_over_a_restart_of_the_node(host, tmp_path):
    pool, away = tmp_path / "pool", tmp_path / "away"
    pool.mkdir()
    host.vm["pools"] = {"far": str(pool)}
    async with host.running() as parts:
        await create(parts, "web", pool="far", restart="no")
        await parts.records.apply(Put("host_boot", "host", None, '{"id": "the boot before"}'))
    host.end()
    pool.rename(away)
    pool.mkdir()
    async with host.running() as parts:
        await until(lambda: any(parts.power.state(id).waiting for id in parts.inventory.vms))
        assert "far" in state(parts, "web")["why"]
    async with host.running() as parts:
        await until(lambda: any(parts.power.state(id).waiting for id in parts.inventory.vms))
        shutil.rmtree(pool)
        away.rename(pool)
        await until(lambda: power_state(parts) == ("running", "running"))


async def test_resume_wakes_a_suspended_guest(host, tmp_path):
    image = tmp_path / "nap.raw"
    image.write_bytes((SUSPENDING_BOOT_SECTOR.ljust(510, b"\0") + b"\x55\xaa").ljust(2**20, b"\0"))
    async with host.running() as parts:
        await bring(parts, "nap", image, kind="disk")
        vm = await create(parts, "web", image="nap")
        await until(lambda: state(parts, "web")["state"] == "paused")
        assert "suspended" in state(parts, "web")["why"]
        await parts.vms.resume(OfVm(vm="web"))
        assert (await parts.power.state(vm.id).guest.execute("query-status"))["running"]


async def test_the_clock_is_set_after_a_pause_although_the_agent_refuses_at_first(host):
    async with host.running() as parts:
        vm = await create(parts, "web")
        attempts = []

        async def set_clock():
            attempts.append(True)
            if len(attempts) == 1:
                raise VmConflictError("the agent is frozen")

        parts.power.state(vm.id).guest.agent.set_clock = set_clock
        await parts.vms.pause(OfVm(vm="web"))
        await parts.vms.resume(OfVm(vm="web"))
        await until(lambda: len(attempts) == 2)


@pytest.mark.parametrize(
    ("answer", "restarted"), [({"status": "internal-error"}, True), (7, False)]
)
async def test_an_odd_status_concerns_only_its_vm(host, monkeypatch, answer, restarted):
    monkeypatch.setattr("novacron.vm.qemu.guest.HEARTBEAT_SECONDS", 0.05)
    async with host.running() as parts:
        vm = await create(parts, "web")
        guest = parts.power.state(vm.id).guest
        monitor = guest._monitor
        execute = monitor.execute

        async def lie(command, *arguments, **options):
            return (
                answer
                if command == "query-status"
                else await execute(command, *arguments, **options)
            )

        monitor.execute = lie
        await until(lambda: monitor.closed and state(parts, "web")["state"] == "running")
        assert (parts.power.state(vm.id).guest is not guest) == restarted
        assert ("internal error" in (state(parts, "web")["last_exit"] or "")) == restarted


@pytest.mark.parametrize("wanted", ["stopped", "running"])
async def test_a_cancelled_launch_leaves_the_state_that_was_wanted(host, monkeypatch, wanted):
    async with host.running() as parts:
        vm = await create(parts, "web", start=wanted == "running", restart="no")
        launch, launched = parts.hypervisor.start, trio.Event()

        async def hang_once(*arguments, **options):
            guest = await launch(*arguments, **options)
            if not launched.is_set():
                launched.set()
                await trio.sleep_forever()
            return guest

        monkeypatch.setattr(parts.hypervisor, "start", hang_once)
        if wanted == "running":
            task = await parts.commands.restart(RestartVm(vm="web", force=True), "test")
        else:
            task = await parts.commands.start(OfVm(vm="web"), "test")
        await launched.wait()
        assert (await parts.tasks.cancel(task.id))["state"] == "cancelled"
        await until(lambda: not parts.tasks.busy(vm.id))
        assert power_state(parts) == (wanted, wanted)
        assert (await parts.hypervisor.find_own(vm.id) is None) == (wanted == "stopped")
