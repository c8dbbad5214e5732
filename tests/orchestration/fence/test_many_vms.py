"""The fail-over of many VMs at once, among so many that their owners are followed by a watch."""

import math
from itertools import pairwise

import pytest
import trio
import trio.lowlevel

from novacron.cluster.fence import known_owners
from novacron.cluster.state.errors import StateUnknownError
from novacron.cluster.state.store import Delete, Entry, Put, Revision
from novacron.orchestration.fence.arrivals import TAKEOVERS_PER_COMMIT
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX, TAKEN_PREFIX
from novacron.orchestration.fence.lost_vms import SPEC_READS_PER_SECOND
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.fence import simulation
from tests.orchestration.fence.simulation import World

COUNT = 2 * TAKEOVERS_PER_COMMIT + 1


@pytest.fixture
def world(monkeypatch):
    """The first node has all VMs, and the second is the best for them."""
    monkeypatch.setattr(known_owners, "MAX_POLLED_OWNERS", 3)
    world = World(0, nodes=5, machines=0)
    world.slowest_seconds = 0.005
    world.vms = [f"vm-{number:03}" for number in range(COUNT)]
    world.catalog = dict.fromkeys(world.vms, b"recorded")
    for id in world.vms:
        world.nodes[0].records[id], world.nodes[0].deadlines[id] = b"description", None
    return world


async def lose_first(world):
    await trio.sleep(10)
    for node in world.nodes:
        node.calls.clear()
    world.nodes[0].kill(host=True)


def before_first_takeover(world, node, action):
    """Call *action* when *node* has checked the VMs, and is about to take them."""

    async def check(described):
        del node.check_vms
        action()
        return {}

    node.check_vms = check


def test_only_the_node_that_takes_the_vms_reads_their_specs_and_none_lists_the_owners(world):
    _, second, *_, last = world.nodes

    @world.play
    async def story(nursery):
        await lose_first(world)
        await trio.sleep(60)
        assert second.records == dict.fromkeys(world.vms, b"description")
        assert set(world.taken_from.values()) == {"node-0"}
        assert second.calls["read", "vm/description"] == COUNT
        assert second.calls["commit", "vm/owner"] == 3
        assert not second.calls["read", "vm/owner"]
        # Its turn comes only after the watch has told it of the new owner.
        assert {directory for _, directory in last.calls} == {"beat"}


def test_a_vm_that_another_node_took_first_does_not_hold_up_its_batch(world):
    _, second, third, *_ = world.nodes

    @world.play
    async def story(nursery):
        owner = Put(OWNER_PREFIX + "vm-001", third.id.encode())
        before_first_takeover(world, second, lambda: world.memory.commit((), [owner]))
        await lose_first(world)
        assert await world.all_run(within=60)
        assert list(third.records) == ["vm-001"]
        assert list(second.records) == [id for id in world.vms if id != "vm-001"]


def test_a_spec_that_arrives_after_it_was_read_is_the_one_that_starts(world):
    @world.play
    async def story(nursery):
        late = Put(SPEC_PREFIX + "vm-001", b"later")
        before_first_takeover(world, world.nodes[1], lambda: world.memory.commit((), [late]))
        await lose_first(world)
        assert await world.all_run(within=60)
        assert [node.records["vm-001"] for node in world.nodes[1:] if node.executes("vm-001")] == [
            b"later"
        ]


def test_an_outdated_catalog_keeps_no_vm_from_failing_over(world):
    async def rank(described, lost, owners):
        return {id: "too large" if spec == b"recorded" else 0 for id, spec in described.items()}

    @world.play
    async def story(nursery):
        for node in world.nodes:
            node.rank_vms = rank
        await lose_first(world)
        assert await world.all_run(within=30)


def test_the_nodes_spread_their_reads_of_specs_that_fit_nowhere(world):
    async def refuse(described, lost, owners):
        return dict.fromkeys(described, "too large")

    @world.play
    async def story(nursery):
        for node in world.nodes:
            node.rank_vms = refuse
        await lose_first(world)
        totals = []
        for _ in range(40):
            await trio.sleep(1)
            totals.append(sum(node.calls["read", "vm/description"] for node in world.nodes))
        assert totals[-1] == COUNT * len(world.nodes[1:])
        assert max(b - a for a, b in pairwise(totals)) < 2 * SPEC_READS_PER_SECOND
        for node in world.nodes:
            del node.rank_vms


def test_vms_start_although_the_answer_to_their_takeover_is_lost(world, monkeypatch):
    commit = simulation.Line.commit

    async def commit_unanswered(line, expected, changes, **options):
        found = await commit(line, expected, changes, **options)
        if changes[0].key.startswith(OWNER_PREFIX):
            raise StateUnknownError("cut")
        return found

    @world.play
    async def story(nursery):
        monkeypatch.setattr(simulation.Line, "commit", commit_unanswered)
        await lose_first(world)
        assert await world.all_run(within=30)
        assert set(world.taken_from.values()) == {"node-0"}


def test_a_node_that_loses_its_lease_registers_no_more_of_the_vms_that_it_took(world):
    second = world.nodes[1]
    adopt, adopted = second.adopt, []

    async def adopt_slowly(id, description, lost, confirm):
        adopted.append(id)
        await adopt(id, description, lost, confirm)
        await world.cut(second, 0, 30)

    @world.play
    async def story(nursery):
        second.adopt = adopt_slowly
        await lose_first(world)
        await trio.sleep(90)
        assert adopted == ["vm-000"]
        assert not second.records


def test_the_owners_are_listed_again_after_a_restore_which_a_watch_misses(world, monkeypatch):
    memory = world.memory

    @world.play
    async def story(nursery):
        await trio.sleep(10)
        monkeypatch.setattr(type(memory), "now", property(lambda self: Revision(2, self.number)))
        memory.entries = {
            key: Entry(key, one.value, memory.now) for key, one in memory.entries.items()
        }
        await lose_first(world)
        assert await world.all_run(within=30)
        assert len(world.nodes[1].records) == COUNT


def owned_by(world, node):
    entries = world.memory.entries
    return [id for id in world.vms if entries[OWNER_PREFIX + id].value == node.id.encode()]


def before_adoptions(node, action):
    """Await ``action(id)`` at the beginning of each adoption; return the ids of all that began."""
    adopt, begun = node.adopt, []

    async def adopt_afterwards(id, *arguments):
        begun.append(id)
        await action(id)
        await adopt(id, *arguments)

    node.adopt = adopt_afterwards
    return begun


def after_first_takeover(monkeypatch, action):
    """Await ``action()`` between the first commit that changes owners and its answer."""
    commit = simulation.Line.commit

    async def commit_and_act(line, expected, changes, **options):
        found = await commit(line, expected, changes, **options)
        if changes[0].key.startswith(OWNER_PREFIX):
            monkeypatch.setattr(simulation.Line, "commit", commit)
            await action()
        return found

    monkeypatch.setattr(simulation.Line, "commit", commit_and_act)


async def lose_answer():
    raise StateUnknownError("cut")


async def until(condition):
    with trio.fail_after(60):
        while not condition():
            await trio.sleep(0.01)


def test_a_node_that_was_fenced_while_it_read_the_state_adopts_nothing(monkeypatch):
    world = World(0, machines=1)
    first, listing = world.nodes[0], simulation.Line.list

    async def answer_late(line, prefix, *arguments, **options):
        found = await listing(line, prefix, *arguments, **options)
        if line.node is first and prefix == TAKEN_PREFIX:
            monkeypatch.setattr(simulation.Line, "list", listing)
            first.messages = 0
            await until(lambda: world.nodes[1].records)
        return found

    @world.play
    async def story(nursery):
        begun = before_adoptions(first, lambda id: first.gate())
        monkeypatch.setattr(simulation.Line, "list", answer_late)
        for lost in first.records, first.marks, first.deadlines:
            lost.clear()
        await trio.sleep(60)
        assert world.where("vm-0") == ["node-1"]
        assert not begun


def test_a_node_that_was_fenced_during_an_adoption_does_not_finish_it():
    world = World(0, machines=1)
    _, second, third, *_ = world.nodes

    async def be_cut_off(id):
        second.messages = 0
        await until(lambda: third.records)
        world.taken_from.clear()

    @world.play
    async def story(nursery):
        begun = before_adoptions(second, be_cut_off)
        await lose_first(world)
        await trio.sleep(60)
        assert begun
        assert third.records
        assert not world.taken_from


@pytest.mark.parametrize("fails", [True, False])
def test_a_node_whose_pool_hangs_leaves_the_other_vms_to_the_next(world, fails):
    second = world.nodes[1]

    async def hang(id):
        await trio.sleep(10)
        if fails:
            raise VmUnavailableError("the pool does not respond")

    @world.play
    async def story(nursery):
        begun = before_adoptions(second, hang)
        await lose_first(world)
        assert await world.all_run(within=60)
        assert begun == ["vm-000"]


@pytest.mark.parametrize("fails", [True, False])
def test_vms_that_no_other_node_takes_are_handed_back_only_once(world, fails):
    second, troubled = world.nodes[1], world.vms[:5]

    async def refuse(described):
        return dict.fromkeys(described, "too large")

    async def have_trouble(id):
        if id in troubled and not fails:
            await trio.sleep(6)
        elif id in troubled:
            raise VmUnavailableError("a volume is missing")

    @world.play
    async def story(nursery):
        for node in world.nodes[2:]:
            node.check_vms = refuse
        before_adoptions(second, have_trouble)
        await lose_first(world)
        await trio.sleep(30 if fails else 60)
        assert all(map(second.executes, world.vms[5:]))
        troubled.clear()


def test_no_vm_starts_while_the_commit_that_hands_it_back_may_still_arrive(world, monkeypatch):
    second, commit, delayed = world.nodes[1], simulation.Line.commit, []

    async def delay_hand_back(line, expected, changes, **options):
        if len(changes) > 1 and changes[0].value == b"" and not delayed:
            delayed.append((expected, changes))
            raise StateUnknownError("cut")
        return await commit(line, expected, changes, **options)

    async def delay_first(id):
        await trio.sleep(6 if id == "vm-000" else 0)

    @world.play
    async def story(nursery):
        before_adoptions(second, delay_first)
        monkeypatch.setattr(simulation.Line, "commit", delay_hand_back)
        await lose_first(world)
        assert await world.all_run(within=60)
        assert world.memory.commit(*delayed[0]) is None


@pytest.mark.parametrize("step", ["leave", "extend_lease"])
@pytest.mark.parametrize("moment", ["check", "commit", "unanswered", "adoption"])
def test_a_planned_stop_strands_no_vm_of_a_batch(world, monkeypatch, moment, step):
    second, reached, stopped = world.nodes[1], trio.Event(), trio.Event()

    async def pause(_=None):
        reached.set()
        # A registration that hangs does not hold up a stop.
        await trio.sleep(math.inf if (moment, step) == ("adoption", "leave") else 0.5)
        if moment == "unanswered":
            await lose_answer()

    async def check_until_stopped(described):
        reached.set()
        await stopped.wait()
        return {}

    @world.play
    async def story(nursery):
        if moment == "check":
            second.check_vms = check_until_stopped
        elif moment == "adoption":
            before_adoptions(second, pause)
        else:
            after_first_takeover(monkeypatch, pause)
        await lose_first(world)
        await reached.wait()
        await getattr(second.failover, step)()
        kept = ["vm-000"] if moment == "adoption" else []
        assert owned_by(world, second) == kept
        stopped.set()
        await trio.sleep(1)
        assert owned_by(world, second) == kept
        second.kill(host=False)
        world.vms = [id for id in world.vms if id not in kept]
        assert await world.all_run(within=60)


def test_vms_whose_takeover_was_not_answered_are_registered_before_more_are_chosen(
    world, monkeypatch
):
    second, uncounted = world.nodes[1], []
    broken, last = world.vms[0], world.vms[-1]

    async def check(described):
        uncounted.append(set(owned_by(world, second)) - second.records.keys())
        return {last: "not yet"} if len(uncounted) == 1 else {}

    async def lose_answer_and_spec():
        world.memory.commit((), [Delete(SPEC_PREFIX + broken)])
        await lose_answer()

    @world.play
    async def story(nursery):
        second.check_vms = check
        after_first_takeover(monkeypatch, lose_answer_and_spec)
        await lose_first(world)
        await until(lambda: last in second.records)
        assert uncounted == [set(), {broken}]
        world.vms.remove(broken)


def test_a_vm_that_was_registered_while_it_waited_in_a_batch_is_not_adopted_again(world):
    second = world.nodes[1]

    async def register_last(id):
        second.records[world.vms[-1]] = b"description"

    @world.play
    async def story(nursery):
        begun = before_adoptions(second, register_last)
        await lose_first(world)
        await trio.sleep(30)
        assert begun == world.vms[:-1]
        world.vms.pop()


def test_no_vm_starts_while_the_commit_that_gives_it_up_may_still_arrive(monkeypatch):
    world = World(0, machines=1)
    second, commit, delayed = world.nodes[1], simulation.Line.commit, []

    async def delay_release(line, expected, changes, **options):
        if changes[0].key.startswith(OWNER_PREFIX) and changes[0].value == b"" and not delayed:
            delayed.append((expected, changes))
            raise StateUnknownError("cut")
        return await commit(line, expected, changes, **options)

    async def fail_once(id):
        if not delayed:
            raise VmUnavailableError("the pool does not respond")

    @world.play
    async def story(nursery):
        before_adoptions(second, fail_once)
        monkeypatch.setattr(simulation.Line, "commit", delay_release)
        await lose_first(world)
        assert await world.all_run(within=60)
        assert world.memory.commit(*delayed[0]) is None


def test_a_node_that_has_lost_only_its_records_hands_none_of_its_own_vms_back(world):
    first = world.nodes[0]

    async def delay_first(id):
        await trio.sleep(6 if id == "vm-000" else 0)

    @world.play
    async def story(nursery):
        await trio.sleep(10)
        before_adoptions(first, delay_first)
        owner = world.memory.entries[OWNER_PREFIX + world.vms[-1]]
        for lost in first.records, first.marks, first.deadlines:
            lost.clear()
        await trio.sleep(60)
        assert sorted(first.records) == world.vms
        assert world.memory.entries[owner.key] == owner


def test_a_release_that_waited_while_its_vm_was_dropped_is_refused():
    world = World(0, machines=1)
    first = world.nodes[0]

    async def release():
        with pytest.raises(VmUnavailableError, match="no longer on this node"):
            await first.failover.release_vm("vm-0", "web")

    @world.play
    async def story(nursery):
        async with trio.open_nursery() as releases, first.failover._owner_lock:
            releases.start_soon(release)
            await trio.sleep(0.1)
            await first.drop("vm-0")
