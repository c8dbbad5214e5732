"""The watch over the host's network, for simulated nodes."""

from novacron.orchestration.networks import host_watch
from novacron.orchestration.networks.host_watch import HostWatch
from novacron.vm.networks.messages import Obstacle, PathReport

BLOCKED = PathReport(obstacle=Obstacle("path.blocked", "ufw drops DHCP", "admit it", ["ufw allow"]))


def without_conflicts(monkeypatch):
    """They are looked for in threads, which would let the virtual clock run on."""

    async def find_none(network, topology, nics, *, is_gateway):
        return []

    monkeypatch.setattr(host_watch, "find_conflicts", find_none)


def watch_of(node, tunnels):
    return HostWatch(node.topology, node.host, tunnels, (), node.gateways.serves)
