"""Guests shut down with their host, without the node, and return with it."""

import json
import os
import signal
import sys
from functools import partial

import pytest
import trio

from novacron.config.schema import OrchestrationSettings, VmSettings
from novacron.data_directory import DataDirectory
from novacron.files.lock import DataDirectoryLock
from novacron.orchestration.backups.host_shutdown import serve_backup
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.vms.host_shutdown import EXIT_SECONDS, dependents, shut_down_guests
from novacron.security.keys.keyring import Keyring
from novacron.tasks.kinds import traits_of
from novacron.tasks.record import TaskArguments
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Move, Vm
from tests.orchestration.qemu_host import boot, create, state, until


async def shut_down(host, timeout_seconds):
    outcomes = []
    settings = OrchestrationSettings(shutdown_timeout=timeout_seconds)
    data = DataDirectory(host.root)
    serve = partial(serve_backup, partial(Keyring, data))
    await shut_down_guests(VmSettings(**host.vm), settings, data, outcomes.append, serve)
    return [(outcome.name, outcome.result) for outcome in outcomes]


def record_calls(monkeypatch, method, calls):
    original = getattr(Guest, method)

    async def recorded(guest, *arguments, **options):
        calls.append((guest.name, *arguments[:1]))
        return await original(guest, *arguments, **options)

    monkeypatch.setattr(Guest, method, recorded)


def test_the_order_is_the_reverse_of_after_also_through_others_and_despite_cycles():
    after = {"db": [], "app": ["db", "gone"], "web": ["app"], "a": ["b", "db"], "b": ["a", "b"]}
    machines = [Vm(id=name, name=name, memory_bytes=1, after=on) for name, on in after.items()]
    expected = {
        "db": {"app", "web", "a", "b"},
        "app": {"web"},
        "web": set(),
        "a": set(),
        "b": set(),
    }
    assert dependents(machines) == expected


@pytest.mark.slow
async def test_a_paused_guest_shuts_down_cleanly_and_returns(host):
    async with host.running() as parts:
        machine = await boot(parts, restart="no")
        await parts.vms.pause(OfVm(vm="web"))
        console = parts.hypervisor.directory(machine.id) / "console.log"
    assert await shut_down(host, 100) == [("web", "shut_down")]
    assert "Power down" in console.read_text(errors="replace")
    async with host.running() as parts:
        await until(lambda: state(parts, "web")["state"] == "running", "its return")


async def test_guests_that_ignore_the_button_are_asked_together_in_order_and_powered_off(
    host, monkeypatch
):
    async with host.running() as parts:
        await create(parts, "db", restart="no")
        await create(parts, "stopped", start=False, after=["db"])
        await create(parts, "web", restart="no", after=["stopped"])
        await create(parts, "never", autostart="never", after=["db"])
    calls = []
    record_calls(monkeypatch, "execute", calls)
    outcomes = await shut_down(host, 3)
    assert sorted(outcomes[:2]) == [("never", "powered_off"), ("web", "powered_off")]
    assert outcomes[2:] == [("db", "powered_off")]
    power = [call for call in calls if call[1] in ("system_powerdown", "quit")]
    assert sorted(power[:2]) == [("never", "system_powerdown"), ("web", "system_powerdown")]
    assert power[4:] == [("db", "system_powerdown"), ("db", "quit")]
    async with host.running() as parts:
        await until(lambda: {vm.name for vm in parts.power.running()} == {"db", "web"})
        assert [state(parts, name)["wanted"] for name in ("never", "stopped")] == ["stopped"] * 2


async def test_a_stalled_node_asks_the_guest_and_kills_no_working_qemu(
    host, steered_clock, monkeypatch
):
    wait_connected, kill = Guest.wait_connected, Guest.kill

    async def note_and_kill(guest):
        had_exited.append(guest.ended.is_set())
        await kill(guest)

    async def connect_and_stall(guest, *arguments):
        await wait_connected(guest, *arguments)
        steered_clock.jump(2 * EXIT_SECONDS)

    async with host.running() as parts:
        await create(parts, "web", restart="no")
    calls, had_exited = [], []
    record_calls(monkeypatch, "execute", calls)
    monkeypatch.setattr(Guest, "wait_connected", connect_and_stall)
    monkeypatch.setattr(Guest, "kill", note_and_kill)
    assert await shut_down(host, 3) == [("web", "powered_off")]
    assert ("web", "system_powerdown") in calls
    assert had_exited == [True]


async def test_what_may_run_on_another_node_never_runs_here_again(host, monkeypatch):
    async with host.running() as parts:
        fenced, leaving, unknown = [
            await create(parts, name) for name in ("fenced", "leaving", "unknown")
        ]
        guests = {guest.id: guest for guest in parts.power.all_guests()}
        for machine in (leaving, unknown):
            await guests[machine.id].pause()
        move = Move(id="move", node="b", node_name="b", state="leaving")
        await parts.inventory.save(leaving.model_copy(update={"move": move}))
        await parts.inventory.drop(unknown.id)
    os.kill(guests[fenced.id].process.pid, signal.SIGSTOP)
    await until(lambda: local_processes.is_frozen(guests[fenced.id].process.pid))
    calls = []
    record_calls(monkeypatch, "execute", calls)
    record_calls(monkeypatch, "_signal_qemu_process", calls)
    assert [result for _, result in await shut_down(host, 100)] == ["powered_off"] * 3
    assert not {call[1] for call in calls} & {"cont", signal.SIGCONT}
    assert not any(local_processes.is_running(*guest.process[1:]) for guest in guests.values())


async def test_a_vm_whose_task_the_shutdown_interrupted_returns_too(host):
    async def endless(running):
        await trio.sleep_forever()

    async with host.running() as parts:
        machine = await create(parts, "web", restart="no")

        class Migrate(TaskArguments):
            KIND = "vm.migrate"
            TRAITS = traits_of(KIND)

        parts.tasks.register(Migrate, lambda context, arguments: endless(context))
        task = await parts.tasks.enqueue(Migrate(), "web", holds=[machine.id])
        await until(lambda: parts.tasks.view(task.id)["state"] == "running")
    await shut_down(host, 0.1)
    async with host.running() as parts:
        await until(lambda: state(parts, "web")["state"] == "running", "its return")


async def test_the_command_refuses_beside_a_node_and_reports_a_forced_power_off(host):
    async with host.running() as parts:
        await create(parts, "web")
    data = DataDirectory(host.root)
    data.secrets.mkdir()
    command = [
        sys.executable,
        "-m",
        "novacron",
        "node",
        "stop-guests",
        "--json",
        "--data-dir",
        host.root,
    ]
    environment = os.environ | {"NOVACRON_ORCHESTRATION__SHUTDOWN_TIMEOUT": "0.1"}

    async def run():
        return await trio.run_process(
            command, env=environment, capture_stdout=True, capture_stderr=True, check=False
        )

    node = DataDirectoryLock(data, "test")
    refused = await run()
    node.release()
    assert refused.returncode == 1
    assert b"the node is running" in refused.stdout + refused.stderr
    done = await run()
    assert done.returncode == 1
    assert [(vm["name"], vm["result"]) for vm in json.loads(done.stdout)["vms"]] == [
        ("web", "powered_off")
    ]
