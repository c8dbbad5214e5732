"""Notices what other programs do to this host's network, and raises what cannot be repaired."""

from __future__ import annotations

import contextlib
import logging
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, TypeVar

import trio

from novacron.observe import Gauge
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import loop_pass
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.host_conflicts import find_conflicts
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.tunnel_probe import TunnelProbe
from novacron.record import Record
from novacron.vm.errors import VmError
from novacron.vm.networks import tap
from novacron.vm.networks.kernel.host_interfaces import read_sysctl
from novacron.vm.networks.messages import HostReport, Obstacle, PathReport

log = logging.getLogger("novacron.orchestration")

T = TypeVar("T")

INTERVAL_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 30.0
"""For what can change while the host's firewall stays the same."""
REPEAT_SECONDS: Final = 600.0
"""Probes add ports to a bridge, so they are rare; but a change of a firewall's sets goes unseen."""
_UNFILTERED: Final = HostReport("", False, {})

OBSTACLE: Final = Gauge(
    "novacron_guest_network_obstacle",
    "1 for each thing on this host that cuts guests off, or collides with their network.",
    ("subject", "code", "cause", "remedy"),
)


class _Result(Record):
    circumstances: object
    obstacle: Obstacle | None
    valid_until: float


class HostWatch:
    """The obstacles on this host, by subject: "network NAME" or "bridge NAME".

    Args:
      bridges: Those in ``vm.bridges``.
      is_gateway: Returns whether this node is the active gateway of a network.
    """

    def __init__(
        self,
        topology: NetworkTopology,
        host: HostNetworks,
        tunnels: TunnelProbe,
        bridges: Sequence[str],
        is_gateway: Callable[[str], bool],
    ) -> None:
        self._topology = topology
        self._host = host
        self._tunnels = tunnels
        self._bridges = bridges
        self._is_gateway = is_gateway
        self._results: dict[tuple[str, str], _Result] = {}
        self._conflicts: dict[
            int, tuple[list[Obstacle], float]
        ] = {}  # by network id, and until when
        self.obstacles: dict[str, list[Obstacle]] = {}

    async def run(self) -> None:
        if not self._bridges:
            await self._host.wait_in_use()
        while True:
            # A network service that is down is reported as such.
            with contextlib.suppress(VmError), loop_pass():
                await self.inspect()
            await trio.sleep(INTERVAL_SECONDS)

    async def inspect(self) -> None:
        """Have the host repaired, repeat the probes that are due, and publish the obstacles."""
        has_guests = self._host.ready or (self._bridges and _may_need_repair())
        report = await self._host.service.inspect_host() if has_guests else _UNFILTERED
        subjects: dict[str, Callable[[], Awaitable[list[Obstacle]]]] = {
            f"bridge {name}": partial(self._of_bridge, name, report) for name in self._bridges
        }
        for name, network in self._topology.networks.items():
            subjects[f"network {name}"] = partial(self._of_network, network, report)
        self._results = {key: one for key, one in self._results.items() if key[0] in subjects}
        ids = {network.id for network in self._topology.networks.values()}
        self._conflicts = {id: one for id, one in self._conflicts.items() if id in ids}
        found = {subject: self.obstacles.get(subject, []) for subject in subjects}
        for subject, find in subjects.items():
            with contained(f"examine {subject} on this host"):
                found[subject] = await find()
        self._publish(found)

    async def examine(self, network: GuestNetwork) -> tuple[PathReport, list[Obstacle]]:
        """Probe a ready network now; also return all its obstacles but tunnels. Raises VmError."""
        path = await self._host.service.probe_network(network.id)
        blocked = [path.obstacle] if path.obstacle else []
        known = self._results.get((f"network {network.name}", "path"))
        if path.obstacle != (known and known.obstacle):
            self._results[f"network {network.name}", "path"] = _Result(None, path.obstacle, 0)
        return path, [*blocked, *await self._find_conflicts(network)]

    async def _of_bridge(self, name: str, report: HostReport) -> list[Obstacle]:
        if name in report.bridges:
            return [report.bridges[name]]
        if not (report.filters_bridges and tap.is_up(name)):
            return []
        probe = partial(_obstacle_of, self._host.service.probe_bridge, name)
        return await self._unless_known((f"bridge {name}", "path"), report.firewall, probe)

    async def _of_network(self, network: GuestNetwork, report: HostReport) -> list[Obstacle]:
        name, subject = network.name, f"network {network.name}"
        is_used = name in self._host.networks_in_use
        if name not in self._host.ready:
            # Not every host has to have every network.
            why = self._host.problems.get(name) if is_used else None
            return (
                [Obstacle("network.unavailable", why, "fix this host; the node retries")]
                if why
                else []
            )
        found, is_gateway = [], self._is_gateway(name)
        is_down = is_used and network.bridge is not None and not tap.is_up(network.bridge)
        is_filtered = report.filters_bridges or (is_gateway and bool(report.firewall))
        known = self._results.get((subject, "path"))
        if is_down or is_filtered or (known and known.obstacle):
            probe = partial(_obstacle_of, self._host.service.probe_network, network.id)
            circumstances = (report.firewall, network, is_gateway, is_down)
            found += await self._unless_known((subject, "path"), circumstances, probe)
        if network.kind == "private" and report.firewall:
            peers = (report.firewall, self._tunnels.peers_of(network))
            probe = partial(self._tunnels.obstacle, network)
            found += await self._unless_known((subject, "tunnels"), peers, probe)
        found = [one for one in found if is_used or one.code != "bridge.down"]
        conflicts, valid_until = self._conflicts.get(network.id, ([], 0.0))
        if trio.current_time() >= valid_until:
            conflicts = await self._find_conflicts(network)
        return [*found, *conflicts]

    async def _find_conflicts(self, network: GuestNetwork) -> list[Obstacle]:
        is_gateway = self._is_gateway(network.name)
        found = await find_conflicts(
            network, self._topology, self._host.nics, is_gateway=is_gateway
        )
        self._conflicts[network.id] = found, trio.current_time() + RETRY_SECONDS
        return found

    async def _unless_known(
        self,
        key: tuple[str, str],
        circumstances: object,
        probe: Callable[[], Awaitable[Obstacle | None]],
    ) -> list[Obstacle]:
        known = self._results.get(key)
        is_current = known is not None and trio.current_time() < known.valid_until
        if known is None or not is_current or known.circumstances != circumstances:
            # This stays if the probe cannot be sent, which is then not tried in every pass.
            last = known.obstacle if known else None
            self._results[key] = _Result(circumstances, last, trio.current_time() + RETRY_SECONDS)
            obstacle = await probe()
            lasts = obstacle is None or obstacle.code == "path.blocked"
            until = trio.current_time() + (REPEAT_SECONDS if lasts else RETRY_SECONDS)
            known = self._results[key] = _Result(circumstances, obstacle, until)
        return [known.obstacle] if known.obstacle else []

    def _publish(self, found: Mapping[str, list[Obstacle]]) -> None:
        OBSTACLE.values.clear()
        for subject, obstacles in found.items():
            for one in obstacles:
                OBSTACLE.set(1.0, subject, one.code, one.cause, one.advice)
                if one not in self.obstacles.get(subject, ()):
                    log.warning("%s on this host: %s", subject, one)
        self.obstacles = {subject: listed for subject, listed in found.items() if listed}
        self._host.set_obstacles(
            {
                subject.removeprefix("network "): "; ".join(map(str, obstacles))
                for subject, obstacles in self.obstacles.items()
                if subject.startswith("network ")
            }
        )


async def _obstacle_of(probe: Callable[[T], Awaitable[PathReport]], subject: T) -> Obstacle | None:
    return (await probe(subject)).obstacle


def _may_need_repair() -> bool:
    """Return whether a ``--bridge`` NIC runs here, or the first one would meet a forward chain."""
    has_taps = any(name.startswith(tap.BRIDGE_TAP_PREFIX) for _, name in socket.if_nameindex())
    return has_taps or read_sysctl("bridge/bridge-nf-call-iptables") == "1"
