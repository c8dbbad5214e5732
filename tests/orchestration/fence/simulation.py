"""Nodes that share machines, in simulated time: what is theirs alone is a few dicts."""

from __future__ import annotations

import contextlib
import math
import random
from collections import Counter

import trio
import trio.testing

from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.cluster.state.remote import LONG_POLL_SECONDS
from novacron.cluster.state.store import (
    Change,
    Delete,
    Entry,
    Listing,
    Put,
    Revision,
    StateStore,
    check_commit,
)
from novacron.orchestration.fence.engine import Failover
from novacron.vm.errors import VmUnavailableError


class Memory:
    """The shared state itself, which loses nothing."""

    def __init__(self):
        self.number = 0
        self.entries = {}
        self.changes = []

    def commit(self, expected, changes):
        check_commit(expected, changes)
        for one in expected:
            entry = self.entries.get(one.key)
            if (entry and entry.revision) != one.revision:
                return None
        self.number += 1
        for change in changes:
            self.entries.pop(change.key, None)
            if isinstance(change, Put):
                self.entries[change.key] = Entry(change.key, change.value, self.now)
            if not change.key.startswith("beat/"):
                self.changes.append(Change(change.key, getattr(change, "value", None), self.now))
        return self.now

    @property
    def now(self):
        return Revision(1, self.number)


class Line:
    """One node's way to it: slow, and cut now and then, also between a change and its answer."""

    def __init__(self, world, node):
        self.world, self.node = world, node

    async def _pass(self, error, within):
        await self.node.gate()
        with trio.move_on_after(within):
            await trio.sleep(self.world.random.random() ** 4 * self.world.slowest_seconds)
            await trio.sleep_until(self.world.stalled_until)
            self.node.messages -= 1
            if self.node.messages >= 0 and self.world.has_quorum():
                await self.node.gate()
                return
            await trio.sleep_forever()
        await self.node.gate()
        raise error("cut")

    async def commit(self, expected, changes, *, within=15.0):
        await self._pass(StateUnavailableError, within)
        self.node.calls["commit", changes[0].key.rpartition("/")[0]] += 1
        found = self.world.memory.commit(expected, changes)
        await self._pass(StateUnknownError, within)
        return found

    async def list(self, prefix, reads="linearizable", *, within=15.0):
        await self._pass(StateUnavailableError, within)
        self.node.calls["read", prefix.rpartition("/")[0]] += 1
        found = [
            one for key, one in sorted(self.world.memory.entries.items()) if key.startswith(prefix)
        ]
        listing = Listing(tuple(found), self.world.memory.now)
        await self._pass(StateUnavailableError, within)
        return listing

    async def get(self, key, reads="linearizable", *, within=15.0):
        listing = await self.list(key, within=within)
        return next((one for one in listing.entries if one.key == key), None)

    async def delete(self, key, *, within=15.0):
        return await self.commit((), [Delete(key)], within=within)

    list_unchanged = StateStore.list_unchanged
    list_patiently = StateStore.list_patiently

    def watch(self, prefix, after):
        return contextlib.nullcontext(LateWatch(self, prefix, after))


class LateWatch:
    """Brings changes at the end of a long poll, as a voter does."""

    def __init__(self, line, prefix, after):
        self.line, self.prefix, self.position = line, prefix, after

    async def next(self):
        memory = self.line.world.memory
        await trio.sleep(self.line.world.random.uniform(0, LONG_POLL_SECONDS))
        found, position = memory.changes[:], memory.now
        await self.line._pass(StateUnavailableError, 10.0)
        after, self.position = self.position, position
        return [one for one in found if one.revision > after and one.key.startswith(self.prefix)]


class SimulatedNode:
    """A host, its launcher, and the node's process, which may be gone."""

    def __init__(self, world, number):
        self.world, self.number, self.id = world, number, f"node-{number}"
        self.records, self.marks = {}, set()
        self.deadlines = {}
        """Of the machines whose process there is; None: none."""
        self.messages = math.inf
        """How many pass its line before that is cut."""
        self.calls = Counter()
        """That have reached the state, by kind and by the directory of their key."""
        self.full = self.frozen = self.refuses = False
        self.thawed = trio.Event()
        self.failover = None
        self.scope = trio.CancelScope()
        self.ahead = world.random.uniform(-1e5, 1e5)
        self.pace = world.random.uniform(0.99, 1.01)

    def now(self):
        return trio.current_time() * self.pace + self.ahead

    async def gate(self):
        """Passed unless the node's process is frozen."""
        while self.frozen:
            await self.thawed.wait()

    async def write(self):
        await self.gate()
        if self.full:
            raise VmUnavailableError("no space left on the disk")

    def let_run(self, id, deadline):
        """The only way in which a guest begins or goes on, and so the only one to a second copy."""
        self.deadlines[id] = deadline
        places = self.world.where(id)
        assert len(places) < 2, (id, places, self.world.story)

    def executes(self, id):
        """Whether its guest does something: the launcher stops it in time whatever the node does."""
        deadline = self.deadlines.get(id, float("-inf"))
        return deadline is None or deadline > self.now()

    # --- Faults ------------------------------------------------------------------------------------

    async def boot(self):
        """The node's process, until :meth:`kill`."""
        with trio.CancelScope() as self.scope:
            async with trio.open_nursery() as nursery:
                line = Line(self.world, self)
                self.failover = Failover(line, self.id, self, lambda: "", self.now)
                nursery.start_soon(self.failover.run)
                for id in list(self.records):
                    nursery.start_soon(self._start_with_the_node, id)

    async def _start_with_the_node(self, id):
        if id not in self.deadlines:
            await self.failover.wait_settled(id)
            if id in self.records and id not in self.deadlines:
                with contextlib.suppress(VmUnavailableError):
                    self.let_run(id, self.failover.deadline(id, id))

    def kill(self, *, host):
        self.scope.cancel()
        self.thaw()
        if host:
            self.deadlines.clear()

    def thaw(self):
        self.frozen = False
        self.thawed.set()
        self.thawed = trio.Event()

    # --- What failover asks for --------------------------------------------------------------------

    def vm_ids(self):
        return self.records.keys()

    def marked_ids(self):
        return self.marks

    async def mark_for_failover(self, id):
        await self.write()
        self.marks.add(id)

    async def unmark_for_failover(self, id):
        await self.write()
        self.marks.discard(id)

    def is_busy(self, id):
        return False

    def is_handed_over(self, id):
        return False

    def encode_spec(self, id):
        return None if id in self.world.waits else self.records.get(id)

    async def has_left(self, id):
        return False

    def is_running(self, id):
        return id in self.deadlines

    async def set_watchdog(self, ids, until):
        await self.gate()
        found = [id for id in ids if id in self.deadlines]
        for id in found:
            self.let_run(id, until)
        return found

    async def recorded_specs(self, ids):
        return {id: self.world.catalog[id] for id in ids if id in self.world.catalog}

    async def check_vms(self, described):
        await self.gate()
        return {}

    async def rank_vms(self, described, lost, owners):
        await self.gate()
        left = [node.id for node in self.world.nodes if node.id not in lost]
        return {id: left.index(self.id) for id in described}

    async def adopt(self, id, description, lost, confirm):
        await self.write()
        confirm()
        self.records[id] = description
        self.world.taken_from[id] = lost
        self.marks.add(id)

    async def start_if_desired(self, id):
        await self.gate()
        if id in self.deadlines or id not in self.records:
            return
        if self.refuses:
            raise VmUnavailableError("QEMU does not start it")
        self.let_run(id, self.failover.deadline(id, id))

    async def drop(self, id):
        await self.gate()
        self.deadlines.pop(id, None)
        await self.write()
        self.records.pop(id, None)
        self.marks.discard(id)

    def report_lost_nodes(self, lost, doubtful, removed):
        pass

    def report_frozen(self, *, frozen, is_certain):
        pass


class World:
    def __init__(self, seed, nodes=5, machines=6):
        self.random = random.Random(seed)
        self.memory = Memory()
        self.story = []
        self.slowest_seconds = 0.5
        self.stalled_until = -math.inf
        self.taken_from = {}
        self.catalog = {}
        """The specs of which every node has a copy."""
        self.waits = set()
        """Machines that are to stay where they are."""
        self.nodes = [SimulatedNode(self, number) for number in range(nodes)]
        self.vms = [f"vm-{number}" for number in range(machines)]
        for number, id in enumerate(self.vms):
            node = self.nodes[number % nodes]
            node.records[id], node.deadlines[id] = b"description", None

    def has_quorum(self):
        return True

    async def stall_voters(self, seconds, period):
        while True:
            self.stalled_until = trio.current_time() + seconds
            await trio.sleep(period)

    def where(self, id):
        return [node.id for node in self.nodes if node.executes(id)]

    def play(self, story):
        """Start the nodes, let ``story(nursery)`` befall them, and see that each machine runs in the end."""

        async def main():
            async with trio.open_nursery() as nursery:
                for node in self.nodes:
                    nursery.start_soon(node.boot)
                await trio.sleep(10)
                await story(nursery)
                assert await self.all_run(within=900), self.story
                nursery.cancel_scope.cancel()

        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))

    async def all_run(self, within):
        with trio.move_on_after(within):
            while not all(map(self.where, self.vms)):
                await trio.sleep(0.1)
            return True
        return False

    def tell(self, what, node):
        self.story.append((round(trio.current_time(), 1), what, node.id))

    async def trouble(self, node, nursery):
        """One fault of one node, and its end."""
        kinds = ("cut", "freeze", "kill", "host", "refuse", "full", "leave", "edit", "task")
        kind = self.random.choice(kinds)
        self.tell(kind, node)
        lasts = self.random.choice((1.0, 6.0, 11.0, 25.0))
        match kind:
            case "cut":
                await self.cut(node, self.random.randrange(4), lasts)
            case "full":
                node.full = True
                await trio.sleep(lasts)
                node.full = False
            case "freeze":
                node.frozen = True
                await trio.sleep(lasts)
                node.thaw()
            case "kill" | "host":
                node.kill(host=kind == "host")
                await trio.sleep(lasts)
                nursery.start_soon(node.boot)
            case "refuse":
                node.refuses = True
                await trio.sleep(lasts)
                node.refuses = False
            case "leave":
                await node.failover.leave()
                node.kill(host=False)
                await trio.sleep(lasts)
                nursery.start_soon(node.boot)
            case "edit":
                changed = set(node.records)
                self.waits |= changed
                await trio.sleep(lasts)
                self.waits -= changed
            case "task":
                for id in list(node.marks):
                    with contextlib.suppress(
                        VmUnavailableError, StateUnavailableError, StateUnknownError
                    ):
                        await node.failover.release_vm(id, id)
        self.tell(f"end of {kind}", node)
        if self.random.random() < 0.3:
            # While it finds out what has happened meanwhile.
            self.tell("cut", node)
            await self.cut(node, self.random.randrange(20), 20.0)

    async def cut(self, node, after_messages, seconds):
        node.messages = after_messages
        await trio.sleep(seconds)
        node.messages = math.inf
