"""Background work does not mistake the claim that follows each task for a takeover."""

from unittest.mock import AsyncMock

import pytest
import trio

from novacron.orchestration.availability.replication import service
from novacron.orchestration.availability.replication.blocks import ReplicaSender
from novacron.orchestration.host.state_saver import StateSaver
from novacron.vm.devices import tpm
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.availability.failover import test_failover
from tests.orchestration.availability.failover.test_failover import sharing
from tests.orchestration.qemu_host import create, until, vm_directory
from tests.orchestration.replicas import next_round

pytestmark = pytest.mark.slow

etcd = test_failover.etcd


async def hold_claim(parts, vm):
    """Begin a claim of *vm*. It ends with the returned event, once the fence has refused the VM."""
    fence, marked, refused = parts.fence, trio.Event(), trio.Event()
    await until(lambda: not fence.exposed(vm), "the previous claim")
    mark, deadline = fence.mark_for_failover, fence.deadline

    def note_refusal(id, name):
        try:
            return deadline(id, name)
        except VmUnavailableError:
            refused.set()
            raise

    async def mark_and_wait(id):
        await mark(id)
        fence.deadline = note_refusal
        marked.set()
        await refused.wait()
        fence.mark_for_failover, fence.deadline = mark, deadline

    fence.mark_for_failover = mark_and_wait
    await fence.engine.release_vm(vm.id, vm.name)
    await marked.wait()
    return refused


async def test_a_replicas_round_waits_at_its_start_and_its_end(
    new_data_directory, tmp_path, etcd, monkeypatch
):
    async with sharing(new_data_directory, tmp_path, etcd) as ((node, *_), _):
        parts, send, errors = node.parts, ReplicaSender.send, []
        vm = await create(parts, "db", on_node_loss="restart", replicate_seconds=3600)
        await next_round(parts)
        refusals = [await hold_claim(parts, vm)]

        async def send_and_claim(*arguments):
            await send(*arguments)
            if len(refusals) == 1:
                refusals.append(await hold_claim(parts, vm))

        monkeypatch.setattr(ReplicaSender, "send", send_and_claim)
        monkeypatch.setattr(service, "report_error", lambda why, _: errors.append(why))
        await next_round(parts)
        assert errors == []
        assert [refused.is_set() for refused in refusals] == [True, True]


async def test_the_save_of_a_tpms_state_waits(new_data_directory, tmp_path, etcd, monkeypatch):
    monkeypatch.setattr(StateSaver, "follow", AsyncMock())
    async with sharing(new_data_directory, tmp_path, etcd) as ((node, *_), _):
        parts = node.parts
        vm = await create(parts, "db", pool="team", on_node_loss="restart", tpm=True)
        file = vm_directory(parts, vm) / "tpm-state.bin"
        refused = await hold_claim(parts, vm)
        assert not any(file.read_bytes())
        assert await parts.power.state_saver._try_save(tpm.Tpm().working_copy(vm))
        assert refused.is_set()
        assert any(file.read_bytes())
