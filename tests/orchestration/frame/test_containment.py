"""An exception that concerns one VM or record ends neither a loop nor the component."""

import os
import signal
import sqlite3
from contextlib import closing

import pytest
import trio

from novacron.database.host_records import Put
from novacron.orchestration.migration.receipts import MigrationReceipts
from novacron.vm.errors import VmConflictError, VmUnavailableError
from tests.orchestration.qemu_host import create, state, until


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
        fail_once("exit_status")
        fail_once("start")
        os.kill(pid, signal.SIGKILL)
        await until(lambda: state(parts, "web")["pid"] not in (None, pid))
        assert state(parts, "web")["restarts"] == 2


async def test_usage_is_sampled_although_one_qemu_answers_nonsense(host):
    asked = []

    async def nonsense(command, **options):
        asked.append(command)
        return [7]

    async with host.running() as parts:
        vm = await create(parts, "web")
        parts.power.state(vm.id).guest.execute = nonsense
        parts.usage.controller.enqueue_all()
        await until(lambda: asked)
        await trio.sleep(0.05)
        del parts.power.state(vm.id).guest.execute
    assert asked == ["query-blockstats"]


async def test_unreadable_records_are_kept_and_reported(host):
    damaged = {"machine": '{"id": "1f", "name": "db", "cpus": "many"}', "image": "[]", "task": "{"}
    async with host.running() as parts:
        await create(parts, "web", start=False)
        await parts.records.apply(*(Put(kind, "1f", None, body) for kind, body in damaged.items()))
    async with host.running() as parts:
        assert [vm["name"] for vm in parts.vms.list()] == ["web"]
        unreadable = [*parts.inventory.unreadable, *parts.tasks.unreadable]
        assert [record.subject for record in unreadable] == ["VM", "image", "task"]
        assert "VM db" in unreadable[0].notice
        with pytest.raises(VmConflictError):
            await create(parts, "db")
        for kind, body in damaged.items():
            assert body in await parts.records.load(kind)


@pytest.mark.parametrize("body", [b"{", b'{"id": "\xff", "reason": 1, "seconds_left": 1}'])
async def test_no_kind_of_unreadable_record_ends_the_node_or_lifts_a_restriction(host, body):
    kinds = (
        "cordon shared_vm replica replicated trash trash_countdown migration_receipt life host_boot"
    )
    async with host.running() as parts:
        vm = await create(parts, "web", start=False)
    with closing(sqlite3.connect(parts.records.path)) as raw, raw:
        for kind in kinds.split():
            id = "node" if kind in ("cordon", "trash_countdown") else vm.id
            raw.execute(
                "REPLACE INTO record VALUES (?, ?, NULL, CAST(? AS TEXT))", (kind, id, body)
            )
    async with host.running() as parts:
        assert len(parts.trash_store.unreadable) == len(parts.replica_index.unreadable) == 1
        with pytest.raises(VmUnavailableError):
            parts.fence.deadline(vm.id, vm.name)
        with pytest.raises(VmConflictError):
            await create(parts, "db", start=False)
        await parts.admission.cordon.lift()
        await create(parts, "db", start=False)
        receipts = MigrationReceipts(parts.records)
        await receipts.delete_oldest()
        assert await receipts.has_receipt(vm.id)
        assert len(await parts.predictor.lifetimes()) == 2
        await until(lambda: parts.trash.controller.status()["runs"])
        assert parts.trash.controller.status()["error"] is None
