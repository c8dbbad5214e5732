"""A node finds its VMs although QEMU is another user's process, and reports only stops that happened."""

import os
import signal

import pytest
import trio

from novacron.orchestration.frame.requests import DeleteVm, StopVm
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.qemu import local_processes
from novacron.vm.spec import Move
from tests.orchestration.qemu_host import create, ended, state, until

LEAVING = Move(id="move", node="b", node_name="b", state="leaving")


@pytest.fixture
def other_user(host, hosts, monkeypatch):
    """/proc as it is for a node that is neither root nor QEMU's user. Ends before the hosts do, which find
    what to kill by its working directory."""
    readlink = os.readlink

    def closed(path, **more):
        if str(path).startswith("/proc/") and str(path).endswith("/cwd"):
            raise PermissionError(path)
        return readlink(path, **more)

    with monkeypatch.context() as patch:
        patch.setattr(os, "readlink", closed)
        yield


@pytest.mark.usefixtures("other_user")
@pytest.mark.parametrize("lost", ["sockets", "launcher"])
async def test_failover_and_migrating_vms_are_adopted(host, lost):
    async with host.running() as parts:
        changes = {"db": {"on_node_loss": "restart"}, "web": {"move": LEAVING}}
        for name, change in changes.items():
            await parts.inventory.save((await create(parts, name)).model_copy(update=change))
        before = {guest.id: guest.process for guest in parts.power.all_guests()}
        launcher = int((await parts.hypervisor._launcher._request("hello"))[0][1])
    if lost == "launcher":
        os.kill(launcher, signal.SIGKILL)
        await until(lambda: local_processes.start_time(launcher) is None)
    else:
        for path in host.root.glob("vm/run/*/*"):
            if path.is_socket():
                path.unlink()
    async with host.running() as parts:
        assert {guest.id: guest.process for guest in parts.power.all_guests()} == before
        for name in changes:
            await ended(parts, await parts.commands.stop(StopVm(vm=name, force=True), "test"))
    assert not any(local_processes.is_running(one.pid, one.started) for one in before.values())


@pytest.mark.usefixtures("other_user")
async def test_the_qemu_of_another_node_of_this_host_is_left_alone(hosts):
    async with hosts[0].running() as a:
        machine = await create(a, "web")
        async with hosts[1].running() as b:
            await b.inventory.save(
                machine.model_copy(update={"move": LEAVING, "wanted": "stopped"})
            )
            b.hypervisor.directory(machine.id).mkdir(parents=True)
        async with hosts[1].running() as b:
            assert not b.power.all_guests()
            await b.power.stop(machine, force=True, timeout_seconds=0)
        await a.power.state(machine.id).guest.execute("query-status")


async def test_a_qemu_that_nobody_attends_keeps_its_sockets_and_ends_with_its_vm(host):
    async with host.running() as parts:
        machine = await create(parts, "web", start=False)
        # As after a start that was cancelled once the launcher had the request.
        stray = await parts.hypervisor.start(machine, {})
        await until((stray.directory / "qmp").exists)
        with pytest.raises(VmConflictError):
            await parts.power.start(machine)
        assert (stray.directory / "qmp").is_socket()
        await ended(parts, await parts.vms.delete(DeleteVm(vm="web", force=True), "test"))
        assert not local_processes.is_running(stray.process.pid, stray.process.started)


async def test_of_two_starts_at_once_one_wins_and_can_be_reached(host):
    refused = []

    async def start(parts, machine):
        try:
            await parts.power.start(machine)
        except VmConflictError as exc:
            refused.append(exc)

    async with host.running() as parts:
        machine = await create(parts, "web", start=False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(start, parts, machine)
            nursery.start_soon(start, parts, machine)
        assert (len(refused), state(parts, "web")["state"]) == (1, "running")


async def test_no_vm_starts_where_proc_would_hide_it(host, monkeypatch):
    def hidden(pid):
        raise PermissionError(pid)

    async with host.running() as parts:
        machine = await create(parts, "web", start=False)
        monkeypatch.setattr(local_processes, "start_time", hidden)
        with pytest.raises(VmUnavailableError, match="hidepid"):
            await parts.power.start(machine)
