"""A task that stops a VM only to start it again leaves it running, wherever it is interrupted."""

import pytest
import trio

from novacron.orchestration.frame.requests import RestartVm
from novacron.orchestration.host.power import VmPower
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import RestoreSnapshot
from novacron.vm.hypervisor import Hypervisor
from tests.orchestration.qemu_host import create, state, take, until

pytestmark = pytest.mark.slow


async def assert_runs_again(parts, former_pid):
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")
    assert state(parts, "web")["pid"] not in (None, former_pid)
    assert state(parts, "web")["wanted"] == "running"


@pytest.mark.parametrize("kind", ["restore", "restart"])
async def test_a_vm_runs_again_if_its_task_is_cancelled_while_qemu_exits(host, monkeypatch, kind):
    exiting, cancelled, exit_status = trio.Event(), trio.Event(), Hypervisor.exit_status

    async def late_exit_status(hypervisor, id):
        exiting.set()
        # Long enough for a rollback that does not wait for the exit.
        with trio.move_on_after(0.5):
            await cancelled.wait()
        return await exit_status(hypervisor, id)

    async with host.running() as parts:
        await create(parts, "web")
        await take(parts, "first", memory=False)
        pid = state(parts, "web")["pid"]
        monkeypatch.setattr(Hypervisor, "exit_status", late_exit_status)
        if kind == "restore":
            task = await parts.snapshots.restore(
                RestoreSnapshot(vm="web", snapshot="first"), "test"
            )
        else:
            task = await parts.commands.restart(RestartVm(vm="web", force=True), "test")
        await exiting.wait()
        await parts.tasks.cancel(task.id)
        await until(lambda: not parts.tasks.list("active"), "the rollback")
        cancelled.set()
        await assert_runs_again(parts, pid)


async def test_a_vm_runs_again_if_its_node_ends_after_the_shutdown_for_an_offline_migration(
    hosts, monkeypatch
):
    stopped, stop = trio.Event(), VmPower.stop

    async def stop_and_hang(power, vm, **_):
        monkeypatch.setattr(VmPower, "stop", stop)
        await stop(power, vm, force=True, timeout_seconds=0)
        stopped.set()
        await trio.sleep_forever()

    async with hosts[1].running():
        async with hosts[0].running() as parts:
            await create(parts, "web")
            pid = state(parts, "web")["pid"]
            monkeypatch.setattr(VmPower, "stop", stop_and_hang)
            await parts.migration.migrate(MigrateVm(vm="web", to="b", offline=True), "test")
            await stopped.wait()
        async with hosts[0].running() as parts:
            await assert_runs_again(parts, pid)
