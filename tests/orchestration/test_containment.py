"""An exception that concerns one VM or record ends neither a loop nor the component."""

import os
import signal

import pytest
import trio

from novacron.database.host_records import Put
from novacron.orchestration.containment import keep_running
from novacron.vm.errors import VmConflictError
from tests.orchestration.hosts import create, state, until


async def test_a_loop_that_raises_is_run_again(autojump_clock, caplog):
    faults = [KeyError("web"), ExceptionGroup("nursery", [OSError()])]

    async def loop():
        if faults:
            raise faults.pop()

    await keep_running("count", loop)
    assert not faults
    assert [record.levelname for record in caplog.records] == ["ERROR", "ERROR"]


async def test_a_restart_survives_faults_in_every_step(host, monkeypatch):
    def fail_once(name):
        async def fail(*arguments, **options):
            monkeypatch.setattr(parts.hypervisor, name, real)
            raise RuntimeError(name)

        real = getattr(parts.hypervisor, name)
        monkeypatch.setattr(parts.hypervisor, name, fail)

    async with host.running() as parts:
        await create(parts, "web")
        pid = state(parts, "web")["pid"]
        fail_once("how_it_ended")
        fail_once("start")
        os.kill(pid, signal.SIGKILL)
        await until(lambda: state(parts, "web")["pid"] not in (None, pid))
        assert state(parts, "web")["restarts"] == 2


async def test_usage_is_sampled_although_one_qemu_answers_nonsense(host):
    asked = []

    async def nonsense(command, **options):
        asked.append(command)
        return [7]

    async with host.running() as parts, trio.open_nursery() as nursery:
        vm = await create(parts, "web")
        parts.power.guests[vm.id].execute = nonsense
        nursery.start_soon(parts.usage.run)
        await until(lambda: asked)
        await trio.sleep(0.05)
        del parts.power.guests[vm.id].execute
        nursery.cancel_scope.cancel()
    assert asked == ["query-blockstats"]


async def test_unreadable_records_are_kept_and_reported(host):
    damaged = {"machine": '{"id": "1f", "name": "db", "cpus": "many"}', "image": "[]", "task": "{"}
    async with host.running() as parts:
        await create(parts, "web", start=False)
        await parts.records.apply(*(Put(kind, "1f", None, body) for kind, body in damaged.items()))
    async with host.running() as parts:
        assert [vm["name"] for vm in parts.machines.list()] == ["web"]
        unreadable = [*parts.inventory.unreadable, *parts.tasks.unreadable]
        assert [record.subject for record in unreadable] == ["VM", "image", "task"]
        assert "VM db" in unreadable[0].notice
        with pytest.raises(VmConflictError):
            await create(parts, "db")
        for kind, body in damaged.items():
            assert body in await parts.records.load(kind)
