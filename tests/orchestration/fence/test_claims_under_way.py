"""After a task that suspends fail-over, a node claims the VM again. Work that meets this claim waits for its result."""

from types import SimpleNamespace

import pytest
import trio

from novacron.orchestration.fence.keys import OWNER_PREFIX
from novacron.orchestration.host.fence import Fence
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.fence.simulation import Line, World
from tests.waiting import until

VM = SimpleNamespace(id="vm-0", name="db", on_node_loss="restart", replicate_seconds=0)


def fence_of(engine):
    leases = SimpleNamespace(
        deadline=engine.deadline,
        wait_settled=engine.wait_settled,
        doubt=lambda id: "" if engine.has_lease() else "no quorum",
    )

    async def load():
        return leases

    return Fence(SimpleNamespace(leases=SimpleNamespace(loaded=leases, use=load)))


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_shared_volumes_change_only_once_the_claim_has_succeeded(monkeypatch, is_cut_off):
    world, commit, deadlines = World(0, nodes=3, machines=1), Line.commit, []
    world.slowest_seconds, node = 0.005, world.nodes[0]

    async def commit_late(line, expected, changes, **options):
        if any(change.key.startswith(OWNER_PREFIX) for change in changes):
            await trio.sleep(0.5)
        return await commit(line, expected, changes, **options)

    async def merge():
        deadlines.append(node.failover.deadline(VM.id, VM.name))

    monkeypatch.setattr(Line, "commit", commit_late)

    @world.play
    async def story(nursery):
        fence = fence_of(node.failover)
        await node.failover.release_vm(VM.id, VM.name)
        node.failover.publisher.notify_changed()
        await until(lambda: VM.id in node.marks)
        with pytest.raises(VmUnavailableError):
            fence.deadline(VM.id, VM.name)
        if is_cut_off:
            nursery.start_soon(world.cut, node, 0, 30)
            with pytest.raises(VmUnavailableError):
                await fence.while_volumes_ours(VM, lambda: pytest.fail("it has begun"))
        else:
            await fence.while_volumes_ours(VM, merge)
            assert deadlines[0] > node.now()
