"""Machines outlive the node, are found again, and are held to what their operators want."""

import contextlib
import os
import signal
import socket
import sys

import pytest
import trio

from bench.processes import free_port
from novacron.database.host_records import Put
from novacron.orchestration.frame.requests import (
    DeleteVm,
    EditVm,
    OfVm,
    PublishedPort,
    RestartVm,
    StopVm,
)
from novacron.orchestration.host import run_state
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.qemu.guest import HEARTBEAT_TIMEOUT_SECONDS
from novacron.vm.qemu.launch_attempts import kill_stuck_launch
from novacron.vm.qemu.launcher import Launch
from novacron.vm.qemu.local_processes import is_frozen
from novacron.vm.qemu.processes import Process
from novacron.vm.qemu.qmp import QmpMonitor
from tests.orchestration.qemu_host import MIB, create, ended, failure, state, until
from tests.vm.qemu.guarded import Guarded


async def test_the_next_run_of_the_node_finds_a_machine_with_the_same_process(host):
    async with host.running() as parts:
        await create(parts, "web")
        pid = state(parts, "web")["pid"]
    async with host.running() as parts:
        await until(lambda: state(parts, "web")["state"] == "running")
        assert state(parts, "web")["pid"] == pid
        with pytest.raises(VmConflictError, match="is already running"):
            await parts.commands.start(OfVm(vm="web"), "test")


async def test_a_launch_that_the_watchdog_froze_does_not_block_the_next_start(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        launcher = parts.hypervisor._launcher
        launch = Launch(vm.id, ("/bin/sleep", "1000"), "/", bound=True, deadline=1.0)
        with open(os.devnull, "wb") as output:
            while True:
                with trio.move_on_after(0.3), contextlib.suppress(VmConflictError):
                    await launcher.start_with_output(launch, output.fileno())
                children = [one for one in await launcher.children() if one.id == vm.id]
                if any(is_frozen(one.pid) and launcher.is_before_exec(one) for one in children):
                    break
                # It was quicker than the watchdog.
                with contextlib.suppress(VmNotFoundError):
                    await launcher.kill(vm.id, signal.SIGKILL)
        await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        [child] = [one for one in await launcher.children() if one.id == vm.id]
        assert child.pid == state(parts, "web")["pid"]
        assert not await kill_stuck_launch(parts.hypervisor.launcher, vm.id)


def count_lines(function):
    """Return how many lines of Python a call of *function* runs."""
    events, tracer = [], sys.gettrace()

    def trace(frame, event, argument):
        events.append(event)
        return trace

    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(tracer)
    return events.count("line")


async def test_listing_what_runs_costs_no_more_for_each_vm_that_has_left(host):
    async with host.running() as parts:
        listings, states = (parts.power.running, parts.power.all_guests), parts.power._states
        before = [count_lines(listing) for listing in listings]
        for id in map(str, range(100)):
            states.apply(id, run_state.launched, object())
            states.apply(id, run_state.exited, "the guest shut down", 1.0)
            states.apply(id, run_state.departed)
        assert [count_lines(listing) for listing in listings] == before


async def test_a_start_says_that_the_killed_qemu_still_waits_for_its_storage(host):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        guarded = Guarded(parts.hypervisor.launcher)
        child = await guarded.start_hanging(vm.id)
        guest = parts.hypervisor.adopt(vm, Process(vm.id, child.pid, child.started))
        parts.power._start_supervising_guest(guest, run_state.adopted)

        async def check_refusals(message):
            with pytest.raises(VmConflictError, match=message):
                await parts.commands.start(OfVm(vm=vm.id), "test")
            for launch in (parts.power.start, parts.power.open_disks):
                with pytest.raises(VmConflictError, match=message):
                    await launch(vm)

        await check_refusals("web is already running")
        await guest.kill()
        await check_refusals("still waits for a request to its storage")
        guarded.end_request(child)
        await until(lambda: parts.power.state(vm.id).is_stopped)


@pytest.mark.parametrize(
    ("meanwhile", "refusal"),
    [
        ("renewed", ""),
        ("claimed", ""),
        ("lapsed", "no quorum"),
        ("left and came back", "no longer on this node"),
    ],
)
async def test_a_launch_goes_by_the_lease_of_its_moment(host, monkeypatch, meanwhile, refusal):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        launcher, access = parts.hypervisor._launcher, parts.hypervisor.pool_access
        launch_now, prepare_now = launcher.start, access.prepare_start
        leases, launched = [None if meanwhile == "claimed" else 1.0], []

        def deadline(id, name):
            if not leases:
                raise VmUnavailableError("no quorum")
            return leases[0]

        async def prepare_slowly(*arguments, **options):
            await prepare_now(*arguments, **options)
            leases[:] = [] if meanwhile == "lapsed" else [1e12]
            if meanwhile == "left and came back":
                await parts.inventory.update(vm.id, generation=vm.generation + 2)

        async def launch(described):
            launched.append(described.deadline)
            return await launch_now(described)

        monkeypatch.setattr(parts.power.fence, "deadline", deadline)
        monkeypatch.setattr(parts.power.fence, "is_settling", lambda id: False)
        monkeypatch.setattr(access, "prepare_start", prepare_slowly)
        monkeypatch.setattr(launcher, "start", launch)
        with pytest.raises(VmError, match=refusal) if refusal else contextlib.nullcontext():
            await parts.power.start(vm)
        expected = ([], "stopped") if refusal else ([1e12], "running")
        assert (launched, state(parts, "web")["state"]) == expected


@pytest.mark.parametrize("step", ["save_changes", "prepare_start"])
async def test_a_vm_that_fails_over_during_its_start_is_not_launched(host, monkeypatch, step):
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
        access, prepared = parts.hypervisor.pool_access, []

        async def save_changes(vm):
            if step == "save_changes":
                await parts.inventory.drop(vm.id)
            return vm

        async def prepare_start(*arguments, **options):
            prepared.append("prepare_start")
            await parts.inventory.drop(vm.id)

        monkeypatch.setattr(parts.power, "_save_cold_start_changes", save_changes)
        monkeypatch.setattr(access, "prepare_start", prepare_start)
        with pytest.raises(VmConflictError, match="no longer on this node"):
            await parts.power.start(vm)
        assert await parts.hypervisor.find_own(vm.id) is None
        assert bool(prepared) == (step == "prepare_start"), "it would fence the new owner"


async def test_a_machine_without_its_sockets_is_not_taken_for_stopped(host):
    async with host.running() as parts:
        machine = await create(parts, "web")
        directory = parts.hypervisor.directory(machine.id)
    for name in ("qmp", "monitor", "console", "agent"):
        (directory / name).unlink()
    async with host.running() as parts:
        await until(lambda: state(parts, "web")["state"] == "unresponsive")
        with pytest.raises(VmConflictError, match="is already running"):
            await parts.commands.start(OfVm(vm="web"), "test")
        await ended(parts, await parts.commands.stop(StopVm(vm="web", force=True), "test"))
        assert state(parts, "web")["state"] == "stopped"


@pytest.mark.slow
async def test_one_stopped_process_holds_up_no_list_and_is_named(host):
    async with host.running() as parts:
        await create(parts, "web")
        await create(parts, "db")
        os.kill(state(parts, "db")["pid"], signal.SIGSTOP)
        await until(lambda: state(parts, "db")["state"] == "unresponsive")
        assert state(parts, "web")["state"] == "running"
        os.kill(state(parts, "db")["pid"], signal.SIGCONT)
        await until(lambda: state(parts, "db")["state"] == "running")


@pytest.mark.slow
async def test_a_stalled_node_takes_no_working_qemu_for_hung(host, steered_clock, monkeypatch):
    send, states = QmpMonitor._send_with_descriptor, []

    async def send_and_stall(monitor, data, descriptor):
        await send(monitor, data, descriptor)
        if b"query-status" in data:
            states.append(state(parts, "web")["state"])
            if len(states) == 1:
                steered_clock.jump(2 * HEARTBEAT_TIMEOUT_SECONDS)

    async with host.running() as parts:
        await create(parts, "web")
        monkeypatch.setattr(QmpMonitor, "_send_with_descriptor", send_and_stall)
        await until(lambda: len(states) > 1)
        assert set(states) == {"running"}


@pytest.mark.parametrize(("has_lease", "end"), [(True, "powered off"), (False, "signal 9")])
async def test_a_forced_stop_thaws_a_frozen_qemu_only_with_a_lease(host, has_lease, end):
    def refuse(id, name):
        raise VmUnavailableError(f"{name} may be running on another node")

    async with host.running() as parts:
        vm = await create(parts, "db")
        pid = state(parts, "db")["pid"]
        os.kill(pid, signal.SIGSTOP)
        await until(lambda: is_frozen(pid))
        if not has_lease:
            parts.fence.deadline = refuse
        await ended(parts, await parts.commands.stop(StopVm(vm="db", force=True), "test"))
        assert end in parts.power.state(vm.id).last_exit


async def test_a_killed_machine_is_started_again_by_its_policy(host):
    async with host.running() as parts:
        await create(parts, "web")
        await create(parts, "once", restart="no")
        before = {name: state(parts, name)["pid"] for name in ("web", "once")}
        for pid in before.values():
            os.kill(pid, signal.SIGKILL)
        await until(lambda: state(parts, "web")["pid"] not in (None, before["web"]))
        await until(lambda: state(parts, "once")["wanted"] == "stopped")
        assert state(parts, "web")["restarts"] == 1
        assert "signal 9" in state(parts, "web")["last_exit"]
        assert "signal 9" in state(parts, "once")["last_exit"]
        assert state(parts, "once")["state"] == "stopped"


async def test_a_machine_that_was_killed_while_the_node_was_away_is_started_with_it(host):
    async with host.running() as parts:
        await create(parts, "web")
        await create(parts, "once", restart="no")
        pids = [state(parts, name)["pid"] for name in ("web", "once")]
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    async with host.running() as parts:
        await until(lambda: state(parts, "web")["state"] == "running")
        assert state(parts, "once")["state"] == "stopped"


async def test_after_a_reboot_machines_start_as_their_autostart_says(host):
    async with host.running() as parts:
        await create(parts, "last")
        await create(parts, "stopped", start=False)
        await create(parts, "always", autostart="always", start=False, after=["last"])
        await create(parts, "never", autostart="never")
        await parts.records.apply(Put("host_boot", "host", None, '{"id": "the boot before"}'))
    host.end()
    async with host.running() as parts:
        await until(lambda: len(parts.power.running()) == 2)
        await until(lambda: state(parts, "always")["state"] == "running")
        pids = {vm["name"]: vm["pid"] for vm in parts.vms.list()}
        assert (pids["stopped"], pids["never"]) == (None, None)
        events = (await parts.events.read(0, kind="vm"))["events"]
        started = [event["name"] for event in events if event["data"].get("state") == "running"]
        assert started.index("last") < started.index("always")


async def test_a_stop_that_the_guest_does_not_heed_says_what_to_do(host):
    async with host.running() as parts:
        await create(parts, "web")
        error = await failure(
            parts, await parts.commands.stop(StopVm(vm="web", timeout=0.2), "test")
        )
        assert "--force web" in error["remedy"]
        assert state(parts, "web")["state"] == "running"


async def test_what_cannot_work_is_refused_before_anything_is_made(host):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        async with host.running() as parts:
            await create(parts, "web")
            cases = [
                (VmConflictError, "web already exists", {"name": "WEB"}),
                (VmNotFoundError, "image nowhere", {"image": "nowhere"}),
                (VmInvalidError, "twice", {"publish": [_port(1025), _port(1025)]}),
                (VmInvalidError, "no boot source", {"disk_bytes": None}),
                (VmNotFoundError, "pool fast", {"pool": "fast"}),
                (VmCapacityError, "too large", {"memory_bytes": 2**47}),
                (VmConflictError, f"pid {os.getpid()}", {"publish": [_port(port)]}),
                (VmInvalidError, "br0.*no bridge", {"bridge": "br0"}),
            ]
            for kind, text, more in cases:
                with pytest.raises(kind, match=text):
                    await create(parts, **{"name": "db", **more})
            assert [vm["name"] for vm in parts.vms.list()] == ["web"]
            assert len(list(parts.pools.get("local").vms.iterdir())) == 1


def _port(port):
    return PublishedPort(host_port=port, guest_port=80)


async def test_a_running_machine_is_deleted_only_by_force_and_leaves_nothing(host):
    async with host.running() as parts:
        await create(parts, "web")
        pid = state(parts, "web")["pid"]
        with pytest.raises(VmConflictError, match="is running"):
            await parts.vms.delete(DeleteVm(vm="web"), "test")
        await ended(parts, await parts.vms.delete(DeleteVm(vm="web", force=True), "test"))
        assert not parts.vms.list()
        assert not list(parts.pools.get("local").vms.iterdir())
        assert not os.path.exists(f"/proc/{pid}")


async def test_an_edit_says_whether_it_waits_for_the_next_start(host):
    async with host.running() as parts:
        await create(parts, "web")
        assert not (await parts.vms.edit(EditVm(vm="web", name="shop")))["restart_needed"]
        edited = await parts.vms.edit(EditVm(vm="shop", memory_bytes=96 * MIB))
        assert (edited["restart_needed"], edited["memory_bytes"]) == (True, 96 * MIB)
        # The same again changes nothing, and the machine has not been restarted yet.
        assert (await parts.vms.edit(EditVm(vm="shop", memory_bytes=96 * MIB)))["restart_needed"]
        await ended(parts, await parts.commands.restart(RestartVm(vm="shop", force=True), "test"))
        assert not state(parts, "shop")["restart_needed"]


async def test_a_port_that_is_taken_is_refused_to_a_running_machine_too(host):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        free = free_port()
        async with host.running() as parts:
            await create(parts, "web", publish=[_port(free)])
            wanted = [_port(free), _port(taken.getsockname()[1])]
            with pytest.raises(VmConflictError, match=f"pid {os.getpid()}"):
                await parts.vms.edit(EditVm(vm="web", publish=wanted))
            assert not (await parts.vms.edit(EditVm(vm="web", publish=wanted[:1])))[
                "restart_needed"
            ]
