"""A host is lost at each step of a migration, with real QEMUs and leases.

A loss takes many seconds to find, so each test holds several VMs at different steps, and loses them together.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
import trio

from novacron.cluster.fence.core import LEASE_SECONDS, TAKEOVER_MARGIN_SECONDS
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.cluster.state.errors import StateUnavailableError
from novacron.orchestration.fence.handovers import Handovers
from novacron.orchestration.fence.keys import OWNER_PREFIX, TAKEN_PREFIX
from novacron.orchestration.fence.migrations import MigrationFence
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.host import power
from novacron.orchestration.host.locks import locked_volume
from novacron.orchestration.migration import handover
from novacron.orchestration.migration.outgoing import OutgoingMigrations
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.settlement import Settlement
from novacron.orchestration.storage.ceph.requests import AddPool
from novacron.vm.live import migration, mirroring
from tests.orchestration import sharing
from tests.orchestration.availability.failover.test_failover import SharingNode
from tests.orchestration.disk_contents import mebibytes
from tests.orchestration.qemu_host import MIB, create, ended, failure, state, until
from tests.sampling import soak_only
from tests.vm_names import has_vm, vm_named
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow

COPYING = ("offered", "prepared", "paused", "sent")
"""After these steps the source has not released the VM. Each VM is named after its step."""
STEPS = (*COPYING, "released", "won")


class Holds:
    """Holds the migration of each VM at the step with which its name begins."""

    def __init__(self, monkeypatch, source):
        self.reached = set()
        self.resume = defaultdict(trio.Event)
        self._monkeypatch = monkeypatch

        def of_departure(_, departure, *rest):
            return departure.vm.name

        def of_source_guest(guest, *rest):
            return guest.name if guest in source.parts.power.all_guests() else ""

        self._hold("offered", OutgoingMigrations, "_prepare_destination", of_departure)
        self._hold("prepared", OutgoingMigrations, "_qemu_with_disks", of_departure)
        self._hold("paused", mirroring, "complete_mirrors", of_source_guest)
        self._hold("sent", migration, "wait_completed", of_source_guest, after=True)
        self._hold("released", MigrationFence, "win", lambda _, vm, *rest: vm.name)
        self._hold("won", Settlement, "remove_copy", lambda _, task, vm, *rest: vm.name)

    def _hold(self, step, owner, method, name_of, *, after=False):
        untouched = getattr(owner, method)

        async def held(*arguments, **options):
            found = await untouched(*arguments, **options) if after else None
            if (name := name_of(*arguments)).startswith(step):
                self.reached.add(name)
                await self.resume[name].wait()
            return found if after else await untouched(*arguments, **options)

        self._monkeypatch.setattr(owner, method, held)

    def resume_all(self):
        for name in self.reached:
            self.resume[name].set()


class Node(sharing.Member):
    """A member that can lose power without stopping in order."""

    process = SharingNode.process

    async def _run(self, task_status):
        self.ended = trio.Event()
        with trio.CancelScope() as self.scope:
            await super()._run(task_status)
        with trio.CancelScope(shield=True):
            await self.parts.rbd_pools.close()  # Its worker process would outlive the test.
        self.ended.set()

    def kill(self):
        """End the node, and leave its QEMUs."""
        self.cluster.up.discard(self.name)
        # The components end one by one, and a task would use that time to roll back.
        self.parts.tasks.close()
        self.parts.tasks._rollbacks.run = lambda entry: trio.Event().wait()
        self.scope.cancel()
        self.host.peers.methods.clear()

    def lose(self):
        self.host.end()
        self.kill()


@pytest.fixture
def cluster(new_data_directory, tmp_path, monkeypatch):
    """Nodes a, b and c, which run all their migrations at once."""

    def member(*arguments):
        node = Node(*arguments)
        node.host.orchestration["parallel_tasks"] = 32
        return node

    monkeypatch.setattr(sharing, "Member", member)
    monkeypatch.setattr(power, "_shut_down", AsyncMock())  # No guest would hear the power button.

    @asynccontextmanager
    async def running():
        async with sharing.cluster_of("abc", new_data_directory, tmp_path, failover=True) as nodes:
            await until(lambda: all(one.parts.migrations.can_compete() for one in nodes), "leases")
            yield nodes

    return running


async def write(node, name, value):
    guest = node.parts.power.guest_of(vm_named(node.parts.inventory, name))
    for command in (f"write -P {value} 0 1M", "flush"):
        line = {"command-line": f'qemu-io -d device-root/virtio-backend "{command}"'}
        assert not await guest.execute("human-monitor-command", line, within=DEADLINE)


async def protect(node, names, **settings):
    """Create running VMs that have written a 1, and wait until they can fail over."""
    for name in names:
        await create(node.parts, name, disk_bytes=MIB, on_node_loss="restart", **settings)
        await write(node, name, 1)
    for name in names:
        vm = vm_named(node.parts.inventory, name)
        await until(lambda vm=vm: not node.parts.fence.exposed(vm), f"the protection of {name}")


async def replicate(node, names, holder):
    """Protect VMs by replicas that have the 1, all of them on *holder*."""
    [other] = [one for one in node.host.peers.board.nodes if one not in (node.name, holder.name)]
    line, node.host.peers.all_nodes = (
        node.host.peers.all_nodes,
        lambda: [one for one in line() if one.id != other],
    )
    await protect(node, names, replicate_seconds=3600)
    for name in names:
        vm, before = vm_named(node.parts.inventory, name), state(node.parts, name)["replica"]
        await node.parts.replication.pause_for_task(vm.id)
        await until(
            lambda name=name, before=before: (
                state(node.parts, name)["replica"]["copied_at"] != before["copied_at"]
            ),
            "a round",
        )
        assert state(node.parts, name)["replica"]["node"] == holder.name
        await node.parts.fence.share(vm)
    del node.host.peers.all_nodes


async def migrate(node, name, to="b", **options):
    return await node.parts.migration.migrate(MigrateVm(vm=name, to=to, **options), "test")


async def hold(holds, node, names):
    tasks = {}
    # Those last, because the source soon takes a released VM back.
    for name in sorted(names, key=lambda name: name.startswith("released")):
        tasks[name] = await migrate(node, name, offline="offline" in name)
        await until(lambda name=name: name in holds.reached, f"the step of {name}")
    return tasks


def running_on(nodes, name):
    """Return the nodes on which the VM's vCPUs run."""
    return [
        node
        for node in nodes
        if node.process(name) not in (None, "T")
        and has_vm(node.parts, name)
        and not vm_named(node.parts.inventory, name).is_migrating
        and state(node.parts, name)["state"] == "running"
    ]


async def until_alone(nodes, name):
    """Return the node that runs the VM with all its data, once the others have nothing of it."""

    def is_alone():
        having = [one for one in nodes if one.process(name) or has_vm(one.parts, name)]
        return len(having) == 1 and having == running_on(nodes, name)

    await until(is_alone, f"one copy of {name}")
    [node] = running_on(nodes, name)
    assert await mebibytes(node.parts, name) == [1], name
    return node


async def assert_settled(nodes, names):
    await until(lambda: not any(one.parts.tasks.unfinished() for one in nodes), "the last task")
    store = nodes[0].service.store
    for name in names:
        node = await until_alone(nodes, name)
        vm = vm_named(node.parts.inventory, name)
        await write(node, name, 1)
        await until(lambda node=node, vm=vm: vm.id in node.parts.fence.marked, "a claim")
        await node.parts.fence.wait_settled(vm.id)
        assert (await store.get(OWNER_PREFIX + vm.id)).value == node.name.encode()
        assert [one for one in nodes if vm.id in one.parts.fence.marked] == [node]


def has_restarted(node, name):
    return state(node.parts, name)["taken_from"] is not None


async def skip_lease(lost, *others):
    """Spare the *others* the wait for the lease of a host that has no QEMU left to freeze."""
    key, detectors = HEARTBEAT_PREFIX + lost.name, [n.parts.fence.engine.detector for n in others]
    await until(lambda: all(key in one._monitors for one in detectors), "a late heartbeat")
    for monitor in (one._monitors[key] for one in detectors):
        monitor._since -= LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS
        monitor._since_stall -= LEASE_SECONDS + TAKEOVER_MARGIN_SECONDS


async def lose_the_source(a, b, c, holds, shared, replicated=()):
    names = [*shared, *replicated]
    await hold(holds, a, names)
    for name in names:
        if name.startswith(COPYING):
            assert not a.parts.fence.exposed(vm_named(a.parts.inventory, name))
    a.lose()
    released = [name for name in names if name.startswith("released")]
    for name in released:
        holds.resume[name].set()  # The source is not fenced yet, so the destination is first.
    await until(lambda: all(running_on([b], name) for name in released), "the hand-overs")
    await skip_lease(a, b, c)
    for name in names:
        node = await until_alone([b, c], name)
        assert has_restarted(node, name) == name.startswith(COPYING), name
        assert node is b or (name in shared and name.startswith(COPYING)), name
    holds.resume_all()
    await a.ended.wait()
    await a.boot()
    await assert_settled([a, b, c], names)
    assert not a.parts.inventory.vms


async def test_the_source_loses_power_at_each_step(cluster, monkeypatch):
    async with cluster() as (a, b, c):
        shared = [*STEPS, "prepared-offline", "released-offline"]
        await protect(a, shared, pool="team")
        await lose_the_source(a, b, c, Holds(monkeypatch, a), shared)


async def test_the_destination_takes_over_from_its_replica_at_each_step(cluster, monkeypatch):
    async with cluster() as (a, b, c):
        await replicate(a, STEPS, holder=b)
        await lose_the_source(a, b, c, Holds(monkeypatch, a), [], STEPS)
        # No disk is deleted that may have writes which the replica lacked.
        assert {one.vm.name for one in a.parts.trash_store.entries()} >= {*COPYING}


@soak_only
async def test_the_source_loses_power_at_each_step_in_ceph(cluster, monkeypatch, ceph):
    async with cluster() as (a, b, c):
        try:
            await a.parts.ceph.add(AddPool(**ceph.request()))
            await until(lambda: b.parts.rbd_pools.servers and c.parts.rbd_pools.servers, "the pool")
            await protect(a, STEPS, pool="fast")
            await lose_the_source(a, b, c, Holds(monkeypatch, a), STEPS)
        finally:
            for node in (a, b, c):
                await node.parts.rbd_pools.close()


async def test_a_destination_that_misses_the_loss_of_its_source_loses_the_commit(
    cluster, monkeypatch
):
    """The source is cut off from the quorum only, so both ends go on after the takeover."""
    monkeypatch.setattr(MigrationFence, "wait_lost", lambda *_: trio.Event().wait())
    monkeypatch.setattr(handover, "TAKE_BACK_SECONDS", DEADLINE * 10)
    async with cluster() as (a, b, c):
        names = [*COPYING, "released", "prepared-offline"]
        await protect(a, names, pool="team")
        await replicate(a, ["released-replica"], holder=c)
        names.append("released-replica")
        holds = Holds(monkeypatch, a)
        tasks = await hold(holds, a, names)
        a.has_quorum = False
        await until(lambda: all(has_vm(c.parts, name) for name in names), "the takeovers")
        holds.resume_all()
        for name in ("released", "released-replica"):
            assert "was overtaken" in (await failure(a.parts, tasks[name]))["what"]
        a.has_quorum = True
        await assert_settled([a, b, c], names)
        assert all(running_on([a, b, c], name) == [c] for name in names)
        assert all(one["state"] != "done" for one in b.parts.tasks.list())


async def test_both_ends_are_lost(cluster, monkeypatch):
    """Only the node of the destination dies, and its waiting QEMUs stay."""
    async with cluster() as (a, b, c):
        await protect(a, STEPS, pool="team")
        holds = Holds(monkeypatch, a)
        await hold(holds, a, STEPS)
        a.lose()
        b.kill()
        detector = c.parts.fence.engine.detector
        await until(lambda: detector.unconfirmed_nodes() == {"a", "b"}, "both losses")
        # One whose memory stream was open has exited by itself.
        assert [b.process(name) for name in ("prepared", "released", "won")] == ["T"] * 3
        for node in "ab":
            await c.parts.fencing.declare_lost(node)
        await until(lambda: all(running_on([c], name) for name in STEPS), "the takeovers")
        assert [state(c.parts, name)["taken_from"] for name in STEPS] == [*"aaaaab"]
        holds.resume_all()
        for node in (a, b):
            await node.ended.wait()
            await node.boot()
        await assert_settled([a, b, c], STEPS)


async def test_the_destination_loses_power_at_each_step(cluster, monkeypatch):
    async with cluster() as (a, b, c):
        await protect(a, STEPS, pool="team")
        await replicate(a, ["released-replica"], holder=c)
        kept = [*COPYING, "released", "released-replica"]
        guests = {guest.name: guest for guest in a.parts.power.all_guests()}
        holds = Holds(monkeypatch, a)
        await hold(holds, a, [*kept, "won"])
        b.lose()
        await b.ended.wait()
        holds.resume_all()
        for name in kept:
            assert await until_alone([a, c], name) is a
            assert guests[name] in a.parts.power.all_guests()
        assert state((await until_alone([a, c], "won")).parts, "won")["taken_from"] == "b"
        await b.boot()
        await assert_settled([a, b, c], [*kept, "won"])


async def test_a_vm_is_protected_on_arrival_and_leaves_nothing_at_the_source(cluster):
    async with cluster() as (a, b, c):
        await protect(a, ["db"], pool="team")
        id = vm_named(a.parts.inventory, "db").id
        for source, target in ((a, b), (b, a), (a, c)):
            await ended(source.parts, await migrate(source, "db", target.name))
            assert not target.parts.fence.exposed(target.parts.inventory.get(id))
            assert not source.parts.fence.engine.may_own(id)
            assert not (await a.service.store.list(TAKEN_PREFIX)).entries
        await assert_settled([a, b, c], ["db"])
        assert not has_restarted(c, "db")


async def test_a_paused_guest_stays_paused_and_takes_its_disks_and_their_locks(cluster):
    async with cluster() as (a, b, _):
        await protect(a, ["db"], pool="team")
        await a.parts.commands.pause(OfVm(vm="db"))
        await ended(a.parts, await migrate(a, "db"))
        assert state(b.parts, "db")["state"] == "paused"
        await write(b, "db", 2)
        assert await locked_volume(b.parts.pools, vm_named(b.parts.inventory, "db"))
        assert await mebibytes(b.parts) == [2]


@pytest.mark.parametrize("fate", ["lost response", "never applied", "applied late", "no record"])
async def test_the_destination_does_not_learn_the_result_of_its_commit(cluster, monkeypatch, fate):
    commit, late = Handovers._commit, []

    async def unanswered(self, id, token, changes):
        if self is not b.parts.fence.engine.handovers:
            if late:
                assert await commit(b.parts.fence.engine.handovers, *late.pop())
            return await commit(self, id, token, changes)
        if fate in ("lost response", "no record"):
            await commit(self, id, token, changes)
        elif fate == "applied late":
            late.append((id, token, changes))
        raise StateUnavailableError("no response")

    async def fail_to_save(*_):
        raise StateUnavailableError("no record")

    async with cluster() as (a, b, c):
        await protect(a, ["db"], pool="team")
        monkeypatch.setattr(Handovers, "_commit", unanswered)
        if fate == "no record":
            monkeypatch.setattr(MigrationFence, "_register", fail_to_save)
        done = await a.parts.tasks.wait_ended((await migrate(a, "db")).id)
        assert (done.state == "done") == (fate == "lost response")
        await assert_settled([a, b, c], ["db"])
        assert running_on([a, b, c], "db") == [a if fate == "never applied" else b]


async def test_a_vm_is_withdrawn_before_an_earlier_release_opens_its_disks(cluster, monkeypatch):
    async with cluster() as (a, b, c):
        await protect(a, ["offered"], pool="team")
        id, receive = vm_named(a.parts.inventory, "offered").id, b.host.peers.methods["vm.offer"]

        async def without_the_field(node, body):
            return await receive(node, {key: body[key] for key in body.keys() - {"competes"}})

        b.host.peers.methods["vm.offer"] = without_the_field
        holds = Holds(monkeypatch, a)
        tasks = await hold(holds, a, ["offered"])
        await a.parts.fence.engine.publisher.reconcile([id])
        assert await a.service.store.get(OWNER_PREFIX + id) is None
        holds.resume_all()
        await ended(a.parts, tasks["offered"])
        await assert_settled([a, b, c], ["offered"])
