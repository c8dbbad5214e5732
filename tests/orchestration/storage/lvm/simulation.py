"""Hosts of one shared group in simulated time, with an oracle for each write that arrives.

The fencing and the service's handling of reservations are the product's. Leases are left out on
purpose: any node may take any VM at any time, and may believe any other to be lost.
"""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from functools import partial

import pytest
import trio
import trio.testing

from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.cluster.state.store import Entry, Listing, Put, Revision, check_commit
from novacron.errors import NovaCronError
from novacron.orchestration.storage.lvm.fence_state import GroupRecords
from novacron.orchestration.storage.lvm.shared_group import SharedGroup
from novacron.pacing import stalls
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.storage.lvm.service import reservations
from novacron.vm.storage.lvm.service.reservation_messages import HOST_SHIFT, Unfinished
from novacron.vm.storage.writers import FormerHosts, stay_of
from tests.vm.storage.lvm.service.scsi_array import Target, paths_to


class Line:
    """A node's way to the cluster state. A commit may apply long after its caller has gone."""

    def __init__(self, host):
        self.host, self.world = host, host.world

    async def _travel(self, error):
        await trio.sleep(self.world.delay())
        if self.host.is_cut_off:
            await trio.sleep(5)
            raise error("cut off")

    async def list(self, prefix):
        await self._travel(StateUnavailableError)
        entries = [one for key, one in sorted(self.world.entries.items()) if key.startswith(prefix)]
        listing = Listing(tuple(entries), Revision(self.world.epoch, self.world.number))
        await self._travel(StateUnavailableError)
        return listing

    async def commit(self, expected, changes):
        await self._travel(StateUnavailableError)
        with trio.move_on_after(15):
            found = await self.world.detached(partial(self._apply, expected, changes))
            await self._travel(StateUnknownError)
            return found
        raise StateUnknownError("no response")

    async def _apply(self, expected, changes):
        world = self.world
        await trio.sleep(world.delay())
        check_commit(expected, changes)
        for one in expected:
            if ((entry := world.entries.get(one.key)) and entry.revision) != one.revision:
                return None
        world.number += 1
        revision = Revision(world.epoch, world.number)
        for change in changes:
            world.entries.pop(change.key, None)
            if isinstance(change, Put):
                world.entries[change.key] = Entry(change.key, change.value, revision)
        return revision


class Service:
    """A host's service. What it has begun outlasts the node's process."""

    def __init__(self, host):
        self.host, self.world = host, host.world
        self.running = Counter()

    @property
    def paths(self):
        return paths_to(self.world.target, self.host.id)

    async def _serve(self, kind, work):
        await trio.sleep(self.world.delay())
        self.running[kind] += 1

        async def run():
            try:
                return await work()
            except VmError as exc:
                return exc
            finally:
                self.running[kind] -= 1

        with trio.move_on_after(90):
            found = await self.world.detached(run)
            await trio.sleep(self.world.delay())
            if isinstance(found, VmError):
                raise found
            return found
        raise VmUnresponsiveError("the service has not responded")

    async def _at_once(self, function, *arguments, kind="other"):
        async def work():
            await trio.sleep(self.world.delay())
            return function(*arguments)

        return await self._serve(kind, work)

    async def survey(self, tag=0):
        return await self._at_once(reservations.survey, self.paths, tag)

    async def preempt(self, key, victims):
        is_own = any(one >> HOST_SHIFT == key >> HOST_SHIFT for one in victims)
        kind = "register" if is_own else "other"
        await self._at_once(reservations.preempt, self.paths, key, victims, kind=kind)

    async def replace_key(self, old, new, path):
        [one] = [one for one in self.paths if one.name == path]
        return await self._at_once(reservations.replace_key, one, old, new, kind="replace")

    async def unfinished(self):
        await trio.sleep(self.world.delay())
        registering = self.running["register"] or self.running["replace"]
        return Unfinished(bool(self.running["change"]), False, bool(registering))

    async def register(self, key, replaces, path=""):
        async def work():
            for one in self.paths:
                await trio.sleep(self.world.delay(slowness=5))
                if path in ("", one.name) and one.name not in self.world.target.down:
                    reservations.register([one], key, replaces)

        await self._serve("register", work)

    async def try_write(self, path):
        [one] = [one for one in self.paths if one.name == path]
        return await self._at_once(reservations.try_write, one)

    async def change(self, turn):
        await self._serve("change", partial(self.host.write, "turn", turn))


class Host:
    """It is also the fencing's ``Surroundings``."""

    pool_name = "san"

    def __init__(self, world, id):
        self.world, self.id = world, id
        self.service = Service(self)
        self.vms = {}
        """The generation of each VM in the inventory."""
        self.queued = Counter()
        self.is_cut_off = self.is_up = False
        self.scope = trio.CancelScope()

    @property
    def no_lock_out(self):
        return self.world.no_lock_out

    @property
    def proved_wwid(self):
        return f"naa.{Target.wwid}"

    def name_of(self, node):
        return node

    def other_nodes(self):
        return [id for id in self.world.hosts if id != self.id]

    def is_lost(self, node):
        other = self.world.hosts[node]
        return other.is_cut_off or not other.is_up or self.world.chance(self.world.error_rate)

    def has_vm(self, id):
        return id in self.vms

    async def has_open_volumes(self, id):
        return bool(self.queued[id])

    async def has_volumes(self, id):
        return True

    async def why_not_ended(self, taken):
        is_over = not any(id in self.vms or self.queued[id] for id in taken)
        await trio.sleep(self.world.delay())
        return "" if is_over else "a copy has not ended"

    async def write(self, subject, generation):
        """Multipath queues it for as long as it likes, and then sends it on any path that works."""
        world = self.world
        self.queued[subject] += 1
        await trio.sleep(world.delay(slowness=10))
        while not (paths := sorted({*world.target.paths_of(self.id)} - {*world.target.down})):
            await trio.sleep(1)
        if world.target.accepts_write(world.random.choice(paths)):
            world.counts["writes"] += 1
            if generation < world.latest[subject]:
                world.violations.append((trio.current_time(), self.id, subject, generation))
        else:
            world.counts["refused writes"] += 1
        self.queued[subject] -= 1

    def boot(self, *, is_busy=True):
        async def store():
            return Line(self)

        async def run(scope):
            with scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._reconcile)
                    if is_busy:
                        nursery.start_soon(self._repeat, self.change_metadata, 20)
                        nursery.start_soon(self._repeat, self._take_any_vm, 60)

        self.group = SharedGroup(self.id, GroupRecords(store, "group"), self.service, self)
        self.is_up, self.scope = True, trio.CancelScope()
        self.world.nursery.start_soon(run, self.scope)

    def kill(self):
        """End the node's process. Its guests and its service go on."""
        self.is_up = False
        self.scope.cancel()

    async def _repeat(self, work, seconds):
        while True:
            await trio.sleep(self.world.random.uniform(0, seconds))
            patience = self.world.random.choice([0.1, 5, 1000, 1000])
            with contextlib.suppress(NovaCronError), trio.move_on_after(patience):
                await work()

    async def _reconcile(self):
        while True:
            for id, generation in list(self.vms.items()):
                is_taken = self.world.owners[id] != (self.id, generation)
                if is_taken and not self.is_cut_off and self.world.chance(0.3):
                    del self.vms[id]
                    self.group.former_writers.departed.add(id)
            with contextlib.suppress(NovaCronError):
                await self.group.reconcile(self.world.removed)
            await trio.sleep(2)

    async def run_guests(self):
        while True:
            await trio.sleep(self.world.random.uniform(0, 4))
            for id, generation in self.vms.items():
                self.queued[id] += 1
                self.world.nursery.start_soon(self._guest_write, id, generation)

    async def _guest_write(self, id, generation):
        await self.write(id, generation)
        self.queued[id] -= 1

    async def change_metadata(self):
        async with self.group.turns.turn():
            turn = self.world.latest["turn"] = self.world.latest["turn"] + 1
            self.world.turns.append(self.id)
            for _ in range(2):
                await self.service.change(turn)

    async def _take_any_vm(self):
        id = self.world.random.choice(sorted(self.world.owners))
        if not (id in self.vms or self.queued[id] or self.is_cut_off):
            await self.take_over(id)

    async def take_over(self, id):
        world = self.world
        self.group.former_writers.check(is_off=False)
        lost, generation = world.owners[id][0], world.owners[id][1] + 1
        owner = world.owners[id] = self.id, generation
        node, published = world.specs[id]

        def confirm():
            if world.owners[id] != owner:
                raise VmConflictError("the VM is another node's")

        former = FormerHosts(node, stay_of(node, published), owner=lost)
        async with self.group.former_writers.as_only_writer(id, generation, former, confirm):
            await trio.sleep(world.delay())
            self.vms[id] = generation
            world.latest[id] = max(world.latest[id], generation)
        world.counts["takeovers"] += 1
        await trio.sleep(world.delay(slowness=10))
        confirm()
        world.specs[id] = owner


class World:
    def __init__(self, nursery, seed, names, vms):
        self.nursery, self.random = nursery, random.Random(seed)
        self.target = Target()
        self.entries, self.epoch, self.number = {}, 1, 0
        self.slow_rate = self.error_rate = 0.0
        self.no_lock_out = ""
        self.removed = []
        self.hosts = {name: Host(self, name) for name in names}
        self.owners = {f"vm{number}": (names[0], 1) for number in range(vms)}
        self.specs = dict(self.owners)
        self.hosts[names[0]].vms = dict.fromkeys(self.owners, 1)
        self.latest = Counter()
        """The last generation of each VM that has been registered, and the last turn."""
        self.violations, self.turns, self.counts = [], [], Counter()

    def chance(self, rate):
        return self.random.random() < rate

    def delay(self, slowness=1):
        is_slow = self.chance(self.slow_rate * slowness)
        return self.random.uniform(0, 30 if is_slow else 0.01)

    async def detached(self, work):
        """Await *work*, which goes on if the caller is cancelled."""
        results, done = [], trio.Event()

        async def run():
            results.append(await work())
            done.set()

        self.nursery.start_soon(run)
        await done.wait()
        return results[0]

    def begin_epoch(self, *, keeping):
        """Replace the cluster state by one with the keys for which *keeping* holds."""
        self.epoch += 1
        revision = Revision(self.epoch, self.number)
        kept = {key: one for key, one in self.entries.items() if keeping(key)}
        self.entries = {key: one._replace(revision=revision) for key, one in kept.items()}

    def inject_fault(self):
        host = self.hosts[self.random.choice(sorted(self.hosts))]
        paths = self.target.paths_of(host.id)
        match self.random.choice(["cut", "kill", "session", "path", "array", *["heal"] * 4]):
            case "cut":
                host.is_cut_off = True
            case "kill":
                host.kill()
            case "session":
                self.target.log_in_again(self.random.choice(paths))
            case "path":
                self.target.down.append(self.random.choice(paths))
            case "array":
                self.target.down += paths
                for path in paths:
                    self.target.log_in_again(path)
            case _:
                self.heal(host)
        if self.chance(0.02):
            self.begin_epoch(keeping=lambda key: not key.endswith("/turn"))

    def heal(self, host, *, is_busy=True):
        host.is_cut_off = False
        paths = self.target.paths_of(host.id)
        self.target.down = [path for path in self.target.down if path not in paths]
        if not host.is_up:
            host.boot(is_busy=is_busy)


def simulate(story, *, seed=0, names="abc", vms=0):
    """Run ``story(world)`` before any node has booted, and return the world."""

    async def main():
        async with trio.open_nursery() as nursery:
            world = World(nursery, seed, names, vms)
            for host in world.hosts.values():
                nursery.start_soon(host.run_guests)
            with trio.fail_after(100_000):
                await story(world)
            nursery.cancel_scope.cancel()
        return world

    with contextlib.ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        # The same order of tasks for the same seed, and no ticks: nothing stalls here.
        patch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
        patch.setattr(trio._core._run, "_r", random.Random(seed))
        patch.setattr(stalls, "move_on_after", trio.move_on_after)
        stack.callback(random.setstate, random.getstate())
        random.seed(seed)
        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
