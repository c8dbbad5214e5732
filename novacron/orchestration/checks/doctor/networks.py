"""Checks this node's guest networks: the service, each network, a guest's path and the tunnels."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from novacron import __version__
from novacron.orchestration.checks.doctor.bridges import (
    describe_path,
    outdated_service,
    probe_failure,
)
from novacron.orchestration.checks.doctor.findings import (
    NETWORK_UNIT,
    Finding,
    failed,
    from_error,
    ok,
    skipped,
    warning,
)
from novacron.orchestration.checks.doctor.runner import Check
from novacron.orchestration.networks.gateways import GatewayOwnership
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.host_watch import HostWatch
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.survey import require_features
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.networks.tunnel_probe import TunnelProbe
from novacron.vm.errors import VmError
from novacron.vm.networks.messages import Obstacle


class GuestNetworkChecks:
    def __init__(
        self,
        topology: NetworkTopology,
        host: HostNetworks,
        gateways: GatewayOwnership,
        probe: TunnelProbe,
        watch: HostWatch,
    ) -> None:
        self._topology = topology
        self._host = host
        self._gateways = gateways
        self._probe = probe
        self._watch = watch

    def applicable(self) -> dict[str, Check]:
        """Return the checks by name; none without a guest network."""
        checks: dict[str, Check] = {
            f"network {name}": partial(self._check_network, network)
            for name, network in sorted(self._topology.networks.items())
        }
        return {"guest-networks": self._check_service, **checks} if checks else {}

    async def _check_service(self) -> Finding:
        try:
            status = await self._host.service.status()
            for network in self._topology.networks.values():
                require_features(status, network)
        except VmError as exc:
            restart = f"systemctl restart {NETWORK_UNIT}"
            return from_error("guest_networks.unusable", exc, "restart the service", restart)
        if status.version != __version__:
            return outdated_service(status.version)
        features = {
            "VXLAN": status.vxlan,
            "VLANs": status.vlan,
            "WireGuard": bool(status.wireguard_key),
            "vhost-net": status.vhost_net,
        }
        return ok(", ".join(name if has else f"no {name}" for name, has in features.items()))

    async def _check_network(self, network: GuestNetwork) -> Finding:
        name = network.name
        show = f"novacron network show {name}"
        try:
            await self._host.sync(refresh=True)
        except VmError as exc:
            return skipped("network.not_applied", str(exc))
        if why := self._host.problems.get(name):
            # Not every host has to be on every lan.
            report = warning if network.kind == "lan" else failed
            return report("network.unavailable", why, "fix this host; the node retries", show)
        if why := self._gateways.missing.get(name):
            return failed("network.no_gateway", why, "check the nodes of the network", show)
        try:
            path, obstacles = await self._watch.examine(network)
        except VmError as exc:
            return probe_failure(exc)
        if path.obstacle is not None:
            return _from_obstacles(failed, obstacles)
        if network.kind == "private" and (tunnel := await self._probe.obstacle(network)):
            return _from_obstacles(failed, [tunnel])
        if why := self._host.gateway_problems.get(name):
            return warning(
                "network.unfit_gateway",
                f"this node last failed as the gateway: {why}",
                "fix this host, then try it again as the gateway",
                f"novacron network edit {name} --gateway-node {self._host.own.name}",
            )
        if obstacles:
            return _from_obstacles(warning, obstacles)
        return self._check_other_nodes(network) or ok(
            f"{self._describe(network)}; {describe_path(path)}"
        )

    def _check_other_nodes(self, network: GuestNetwork) -> Finding | None:
        """Report what the other nodes have found, such as the firewall of the gateway's host."""
        records = self._host.peer_records()
        found = {
            name: why
            for id, name in self._probe.peers_of(network).items()
            if (why := records[id].obstacles.get(network.name))
        }
        if not found:
            return None
        return warning(
            "network.other_node",
            "; ".join(f"on {name}: {why}" for name, why in sorted(found.items())),
            "fix that host, and check it again",
            *(f"novacron doctor --node {name}" for name in sorted(found)),
        )

    def _describe(self, network: GuestNetwork) -> str:
        if network.kind == "lan":
            return f"on {network.bridge}"
        gateway = self._topology.gateways.get(network.name)
        where = f"gateway on {gateway.node_name}" if gateway else "choosing a gateway"
        return f"{where}; frames of {network.mtu} bytes reach all connected nodes that have it"


def _from_obstacles(report: Callable[..., Finding], obstacles: Sequence[Obstacle]) -> Finding:
    return report(
        obstacles[0].code,
        "; ".join(one.cause for one in obstacles),
        "; ".join(one.remedy for one in obstacles),
        *(command for one in obstacles for command in one.commands),
    )
