"""The checks of guest networks, on simulated nodes whose taps are sockets on one hub."""

from __future__ import annotations

import contextlib
import socket

import pytest
import trio

from novacron import __version__
from novacron.orchestration.checks.doctor.networks import GuestNetworkChecks
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.networks.tunnel_probe import TunnelProbe
from novacron.vm.errors import VmUnavailableError
from novacron.vm.networks.messages import PortDescriptors, Status
from tests.orchestration.networks.simulation import private_network, simulate
from tests.orchestration.networks.watching import BLOCKED, watch_of, without_conflicts

HEALTHY = Status(__version__, [], vxlan=True)


@pytest.fixture(autouse=True)
def no_conflicts(monkeypatch):
    without_conflicts(monkeypatch)


class Doctors:
    """The checks of all nodes. The nodes in ``narrow`` receive no full-size frame."""

    def __init__(self, world):
        self._world, self._ports = world, {}
        self.narrow, self.status = set(), HEALTHY
        self.checks, self.watches = {}, {}
        for node in world.nodes:
            node.service.open_port = lambda mac, queues, node=node: self._open_port(node)
            node.service.status = self._read_status
            tunnels = TunnelProbe(node.topology, node.host, node)
            self.watches[node] = watch_of(node, tunnels)
            self.checks[node] = GuestNetworkChecks(
                node.topology, node.host, node.gateways, tunnels, self.watches[node]
            )

    async def _read_status(self):
        if isinstance(self.status, Exception):
            raise self.status
        return self.status

    async def _open_port(self, node):
        tap, port = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._ports[port] = node
        await self._world.nursery.start(self._forward, port)
        return PortDescriptors((tap.detach(),))

    async def _forward(self, port, task_status):
        with port, contextlib.suppress(OSError):
            task_status.started()
            while await trio.lowlevel.wait_readable(port) or (frame := port.recv(65536)):
                for other, node in self._ports.items():
                    if other is not port and not (node in self.narrow and len(frame) > 1400):
                        with contextlib.suppress(OSError):
                            other.send(frame, socket.MSG_DONTWAIT)

    async def findings(self, node):
        return {name: await check() for name, check in self.checks[node].applicable().items()}

    async def verdicts(self, node):
        return [(one.status, one.code) for one in (await self.findings(node)).values()]


def test_the_service_must_be_reachable_current_and_complete():
    @simulate
    async def story(world):
        doctors, node = Doctors(world), world.nodes[0]
        assert await doctors.findings(node) == {}
        await world.create()
        assert await doctors.verdicts(node) == [("ok", "")] * 2
        for doctors.status, says in (
            (HEALTHY._replace(missing=("dnsmasq",)), "dnsmasq"),
            (HEALTHY._replace(vxlan=False), "VXLAN"),
            (HEALTHY._replace(version="0.0.1"), "0.0.1"),
            (VmUnavailableError("no service"), "no service"),
        ):
            finding = (await doctors.findings(node))["guest-networks"]
            assert finding.status != "ok"
            assert says in finding.summary
        assert (await doctors.verdicts(node))[1] == ("skipped", "network.not_applied")


def test_a_tunnel_that_loses_large_frames_is_reported():
    @simulate
    async def story(world):
        doctors = Doctors(world)
        await world.create()
        doctors.narrow.add(world.nodes[2])
        finding = (await doctors.findings(world.nodes[0]))["network net1"]
        assert finding.code == "network.tunnel"
        assert ("n2" in finding.summary, "n3" in finding.summary) == (False, True)


def test_a_blocked_path_fails_on_its_node_and_is_reported_on_the_others():
    @simulate
    async def story(world):
        doctors = Doctors(world)
        owner = await world.create()
        owner.service.path = BLOCKED
        finding = (await doctors.findings(owner))["network net1"]
        assert finding[:2] == ("failed", "path.blocked")
        assert list(finding.commands) == BLOCKED.obstacle.commands
        await doctors.watches[owner].inspect()
        await trio.sleep(1)
        other = next(one for one in world.nodes if one is not owner)
        finding = (await doctors.findings(other))["network net1"]
        assert finding[:2] == ("warning", "network.other_node")
        assert f"on {owner.id}: ufw" in finding.summary


def test_a_failing_gateway_is_reported_and_remembered():
    @simulate
    async def story(world):
        doctors = Doctors(world)
        owner = await world.create()
        owner.service.gateway_failure = "cannot hold the outside address"
        await owner.host.sync(refresh=True)
        await trio.sleep(2)
        for node in world.nodes:
            assert (await doctors.verdicts(node))[1] == ("failed", "network.no_gateway")
        await world.wait_for_gateway(other_than=owner, within=30)
        await trio.sleep(2)
        assert (await doctors.verdicts(owner))[1] == ("warning", "network.unfit_gateway")


def test_a_missing_private_network_fails_and_a_missing_lan_warns():
    async def story(world):
        doctors, [node] = Doctors(world), world.nodes

        async def apply(description):
            return dict.fromkeys((1, 2), VmUnavailableError("no bridge"))

        node.service.apply = apply
        lan = private_network(2, kind="lan", bridge="br0")
        world.put(NETWORKS.put("net1", private_network(1)), NETWORKS.put("net2", lan))
        await trio.sleep(1)
        verdicts = (await doctors.verdicts(node))[1:]
        assert verdicts == [(status, "network.unavailable") for status in ("failed", "warning")]

    simulate(story, nodes=1)
