"""Nodes with the real host and gateway logic, on a virtual clock, state store and network service."""

from __future__ import annotations

import contextlib
import random
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import trio
import trio.testing

from novacron.cluster.collections.service import Collections
from novacron.cluster.state.errors import StateUnavailableError, StateUnknownError
from novacron.cluster.state.store import Change, Listing, Put, StateStore
from novacron.errors import NetworkError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peers import Node, call_handler, unwrap_response
from novacron.orchestration.host.run_state import RunState
from novacron.orchestration.networks.gateways import GatewayOwnership
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.local_nics import LocalNics
from novacron.orchestration.networks.records import NETWORKS, GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.underlay import Underlay
from novacron.tasks.events import Events
from novacron.vm.errors import VmUnavailableError
from novacron.vm.networks.description import HostDescription
from novacron.vm.networks.kernel import beacons
from novacron.vm.networks.messages import HostReport, PathReport, PortDescriptors, Status
from tests.orchestration.fence.simulation import Memory


def private_network(number=1, **fields):
    defaults = {
        "name": f"net{number}",
        "id": number,
        "kind": "private",
        "created_at": 0,
        "mtu": 1450,
        "subnets": (f"10.{number}.0.0/24",),
        "gateways": (f"10.{number}.0.1",),
    }
    return GuestNetwork(**defaults | fields)


class History(Memory):
    def __init__(self):
        super().__init__()
        self.record_changes = []
        self.changed = trio.lowlevel.ParkingLot()

    def commit(self, expected, changes):
        revision = super().commit(expected, changes)
        for one in changes if revision else ():
            if one.key.startswith("c/"):
                value = one.value if isinstance(one, Put) else None
                self.record_changes.append(Change(one.key, value, revision))
                self.changed.unpark_all()
        return revision


class Store(StateStore):
    """A node's way to the state. A commit that is cut off may be applied much later."""

    def __init__(self, node):
        self._node, self._memory = node, node.world.memory

    async def _travel(self, error, within):
        with trio.move_on_after(within):
            await self._node.travel()
            await trio.sleep_until(self._node.world.stalled_until)
            return
        await self._node.wait_thawed()
        raise error("no quorum")

    async def commit(self, expected, changes, *, within=15.0):
        try:
            await self._travel(StateUnknownError, within)
        except BaseException:
            self._node.world.late_commits.append((expected, changes))
            raise
        revision = self._memory.commit(expected, changes)
        await self._travel(StateUnknownError, within)
        return revision

    async def list(self, prefix, reads="linearizable", *, within=15.0):
        await self._travel(StateUnavailableError, within)
        entries = [one for key, one in self._memory.entries.items() if key.startswith(prefix)]
        listing = Listing(tuple(entries), self._memory.now)
        await self._travel(StateUnavailableError, within)
        return listing

    async def get(self, key, reads="linearizable", *, within=15.0):
        entries = (await self.list(key, within=within)).entries
        return next((one for one in entries if one.key == key), None)

    @contextlib.asynccontextmanager
    async def watch(self, prefix, after):
        async def next_changes():
            while not (
                new := [one for one in self._memory.record_changes if one[2] > watch.position]
            ):
                await self._memory.changed.park()
            await self._travel(StateUnavailableError, 5.0)
            watch.position = new[-1].revision
            return new

        watch = SimpleNamespace(position=after, next=next_changes)
        yield watch


class Replica(Collections):
    """Without a file, whose threads would let the virtual clock run on."""

    async def run(self):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._publish_updates_forever)
            while True:
                await self._watch_cluster_state()


class Service:
    """The network service, which outlives its node."""

    def __init__(self, node):
        self._node = node
        self.gateway_failure, self.is_down, self.is_cut = "", False, False
        self.host_report, self.path, self.probes = HostReport("", False, {}), PathReport(), 0
        self.power_off()

    def power_off(self):
        self.description, self.deadlines, self.connections = HostDescription(), {}, []
        self.applied, self.deputies = [], {}
        self.returned_at, self.started_at = {}, self._node.now()

    def is_gateway(self, id):
        described = [one.id for one in self.description.private_networks() if one.gateway]
        return id in described and self._node.now() < self.deadlines.get(id, 0.0)

    async def status(self):
        return Status("", [], vxlan=True)

    async def apply(self, description):
        await self._node.step()
        self.description = description
        self.applied.append(description)
        self._node.world.check()
        ids = [one.id for one in description.networks if self.is_gateway(one.id)]
        failure = VmUnavailableError(self.gateway_failure)
        return dict.fromkeys(ids if self.gateway_failure else (), failure)

    async def renew_gateways(self, deadlines):
        await self._node.step()
        if self.is_down:
            raise VmUnavailableError("cannot reach the network service")
        self.deadlines |= deadlines
        self.deputies = {id: one for id, one in self.deputies.items() if id not in deadlines}
        self._node.world.check()

    async def entrust_gateways(self, deputies):
        await self._node.step()
        others = {f"192.0.2.{one.id[1:]}": one.service for one in self._node.world.nodes}
        entrusted = []
        for id, address in deputies.items():
            self.deputies[id] = term = others[address], self.deadlines.get(id, 0.0)
            if self._send_beacon(id):
                entrusted.append(id)
                self._node.world.nursery.start_soon(self._send_beacons, id, term)
            else:
                del self.deputies[id]
        await self._node.step()
        return entrusted

    async def _send_beacons(self, id, term):
        while self.deputies.get(id) is term:
            self._send_beacon(id)
            await trio.sleep(2)

    def _send_beacon(self, id):
        deputy, limit = self.deputies[id]
        passes = deputy.description.networks and not (self.is_cut or deputy.is_cut)
        if passes := passes and self.is_gateway(id):
            deputy.returned_at[id] = deputy._node.now()
            self.deadlines[id] = min(limit, self._node.now() + beacons.LEASE_SECONDS)
        return passes

    async def silent_seconds(self):
        await self._node.step()
        ids, now = [one.id for one in self.description.networks], self._node.now()
        seconds = {id: now - self.returned_at.get(id, self.started_at) for id in ids}
        await self._node.step()
        return seconds

    async def open_port(self, mac, queues):
        if mac not in [port.mac for port in self.description.ports]:
            raise VmUnavailableError("the port is not described")
        return PortDescriptors(())

    async def inspect_host(self):
        return self.host_report

    async def probe_network(self, id):
        self.probes += 1
        return self.path

    async def export_connections(self, id):
        await self._node.step()
        assert not self.is_gateway(id)
        return self.connections

    async def import_connections(self, id, connections):
        await self._node.step()
        self.connections = list(connections)


class Host(HostNetworks):
    async def _find_underlay(self):
        address = f"192.0.2.{self.own.id[1:]}"
        return Underlay(address, address)


class SimulatedNode:
    """One node and its host; also its ``Peers``."""

    def __init__(self, world, number):
        self.world, self.id = world, f"n{number}"
        self._clock_offset = world.random.uniform(0, 1e5)
        self.service = Service(self)
        self.replica, self.vms, self.guests, self.running_hardware = {}, {}, {}, {}
        self.is_cut = self.cordoned = False
        self.before_step = lambda: None
        self.thawed = trio.Event()
        self.thawed.set()
        self._handlers, self._nursery = {}, None

    def now(self):
        return trio.current_time() + self._clock_offset

    async def wait_thawed(self):
        with trio.CancelScope(shield=True):
            await self.thawed.wait()

    async def step(self):
        self.before_step()
        await trio.sleep(self.world.random.random() ** 4 * self.world.latency_seconds)
        await self.wait_thawed()
        await trio.lowlevel.checkpoint_if_cancelled()

    async def travel(self):
        await self.step()
        if self.is_cut:
            await trio.sleep_forever()

    async def start(self):
        await self.world.nursery.start(self._run)

    async def _run(self, task_status):
        store = Store(self)
        self.records = Replica(store, Path("unused"), lambda: True)
        self.records._values = self.replica
        network = SimpleNamespace(members=self.world.members)
        state = SimpleNamespace(store=store, collections=self.records, network=network)

        async def given(value):
            return value

        component = SimpleNamespace(
            is_standalone=False,
            started_service=state,
            service=lambda: given(state),
            wait_started=lambda: given(state),
            collections=lambda: given(self.records),
        )
        self.topology, self.events = NetworkTopology(ClusterRecords(component)), Events()
        self.inventory = SimpleNamespace(vms=self.vms, observers=[])
        hypervisor = SimpleNamespace(hardware=lambda vm: given(self.running_hardware[vm.id]))
        power = SimpleNamespace(
            state=lambda id: RunState(guest=self.guests.get(id)),
            all_guests=lambda: list(self.guests.values()),
        )
        nics = LocalNics(self.inventory, hypervisor, power)
        own = Node(self.id, self.id)
        self.host = Host(own, self.service, self.topology, self.inventory, nics, self)
        self.gateways = GatewayOwnership(
            self.topology,
            self.host,
            self.events,
            lambda: self.cordoned,
            lambda _: self.world.why_no_failover,
            self.now,
        )
        async with trio.open_nursery() as self._nursery:
            for loop in (self.records.run, self.host.run, self.gateways.run):
                self._nursery.start_soon(loop)
            task_status.started()

    @property
    def is_up(self):
        return self._nursery is not None and not self._nursery.cancel_scope.cancel_called

    def kill(self):
        self._nursery.cancel_scope.cancel()

    def power_off(self):
        self.kill()
        self.service.power_off()

    async def stop(self):
        await self.gateways.leave()
        self.kill()

    def save_vm(self, vm):
        before, self.vms[vm.id] = self.vms.get(vm.id), vm
        for observer in self.inventory.observers:
            observer(before, vm)

    def all_nodes(self):
        others = [one.id for one in self.world.nodes if one is not self]
        return [Node(id, id) for id in others if id not in self.world.members.removed]

    def round_trips(self):
        return {one.id: 0.001 for one in self.world.nodes if one is not self and one.is_up}

    async def find_node(self, reference):
        return Node(reference, reference)

    def register_handler(self, method, handler):
        self._handlers[method] = handler

    async def request(self, node, method, body, *, within=90.0):
        other = self.world.node(node)
        send, receive = trio.open_memory_channel(1)

        async def serve():
            await other.travel()
            send.send_nowait(await call_handler(other._handlers[method], self.id, body))

        with send, receive, trio.move_on_after(within):
            await self.travel()
            if other.is_up:
                other._nursery.start_soon(_ignoring_closed, serve)
                response = await receive.receive()
                await self.travel()
                return unwrap_response(response)
        raise NetworkError("no response")

    def spawn(self, action):
        """Run *action* as a part of the node, so that it ends if the node is killed."""
        self._nursery.start_soon(action)


async def _ignoring_closed(serve):
    with contextlib.suppress(trio.ClosedResourceError, trio.BrokenResourceError):
        await serve()


class World:
    def __init__(self, nursery, seed, nodes):
        self.nursery, self.random, self.memory = nursery, random.Random(seed), History()
        self.latency_seconds, self.why_no_failover, self.late_commits = 0.01, "", []
        self.members = SimpleNamespace(
            removed={}, revoked=set(), version=0, wait_changed=self._wait_members_changed
        )
        self._members_changed = trio.lowlevel.ParkingLot()
        self.nodes = [SimulatedNode(self, number + 1) for number in range(nodes)]
        self.network_ids, self.stalled_until = [], 0.0

    async def _wait_members_changed(self, version):
        await self._members_changed.park()

    def node(self, id):
        return next(one for one in self.nodes if one.id == id)

    def remove(self, node):
        self.members.removed[node.id] = None
        self._members_changed.unpark_all()

    def put(self, *changes):
        self.memory.commit((), changes)

    def apply_late_commits(self):
        while self.late_commits:
            expected, changes = self.late_commits.pop()
            self.memory.commit(expected, changes)

    async def create(self, number=1, **fields):
        """Create a private network, and return its gateway."""
        self.network_ids.append(number)
        self.put(NETWORKS.put(f"net{number}", private_network(number, **fields)))
        gateway = await self.wait_for_gateway(number)
        await trio.sleep(1)
        return gateway

    def gateway(self, id=1):
        """Return the node whose gateway is active, if any."""
        active = [one for one in self.nodes if one.service.is_gateway(id)]
        assert len(active) <= 1, f"two gateways: {[one.id for one in active]}"
        return next(iter(active), None)

    def check(self):
        for id in self.network_ids:
            self.gateway(id)

    async def wait_for_gateway(self, id=1, *, within=15.0, other_than=None):
        with trio.fail_after(within):
            while self.gateway(id) in (None, other_than):
                await trio.sleep(0.25)
        return self.gateway(id)

    async def assert_gateway_stays(self, node, seconds):
        for _ in range(seconds):
            await trio.sleep(1)
            assert self.gateway() is node


def simulate(story, *, seed=0, nodes=3):
    """Start the nodes and run ``story(world)``; its times are those of the virtual clock."""

    async def main():
        async with trio.open_nursery() as nursery:
            world = World(nursery, seed, nodes)
            for node in world.nodes:
                await node.start()
            await story(world)
            nursery.cancel_scope.cancel()

    # As Hypothesis does: otherwise Trio shuffles tasks, and the seed would not repeat a story.
    with mock.patch.multiple(
        trio._core._run, _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=random.Random(seed)
    ):
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
