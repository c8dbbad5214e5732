"""What a task relies on when it changes a VM that stays open to takeover, in simulated time."""

import contextlib

import trio

from novacron.cluster.state.errors import StateError, StateUnknownError
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX
from tests.orchestration.fence.simulation import Line, World
from tests.waiting import until

ID = "vm-0"


def test_a_commit_without_a_response_never_replaces_a_later_spec(monkeypatch):
    world, commit, late = World(0, nodes=3, machines=1), Line.commit, []
    world.slowest_seconds, node = 0.005, world.nodes[0]

    async def hold_back(line, expected, changes, **options):
        if not late and getattr(changes[0], "value", None) == b"earlier":
            late.append((expected, changes))
            raise StateUnknownError("no response")
        return await commit(line, expected, changes, **options)

    monkeypatch.setattr(Line, "commit", hold_back)

    @world.play
    async def story(nursery):
        node.records[ID] = b"earlier"
        with contextlib.suppress(StateError):
            await node.failover.publisher.publish_now(ID, "db")
        node.records[ID] = b"later"
        await node.failover.wait_settled(ID)
        assert await node.failover.publisher.publish_now(ID, "db")
        world.memory.commit(*late[0])
        assert world.memory.entries[SPEC_PREFIX + ID].value == b"later"


def test_a_vm_is_not_claimed_if_a_task_has_begun_while_it_was_being_marked():
    world = World(0, nodes=3, machines=1)
    world.slowest_seconds, node = 0.005, world.nodes[0]
    mark, tasks = node.mark_for_failover, []

    async def begin_task_and_mark(id):
        tasks.append(id)
        await mark(id)

    @world.play
    async def story(nursery):
        await node.failover.release_vm(ID, "db")
        node.mark_for_failover, node.is_busy = begin_task_and_mark, tasks.__contains__
        await until(lambda: tasks)
        await trio.sleep(30)
        assert OWNER_PREFIX + ID not in world.memory.entries
        assert ID not in node.marks
