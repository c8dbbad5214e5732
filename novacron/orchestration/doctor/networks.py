"""Checks this node's guest networks: the service, each network, its gateway and its tunnels."""

from __future__ import annotations

from functools import partial

from novacron import __version__
from novacron.orchestration.doctor.bridges import outdated_service
from novacron.orchestration.doctor.findings import (
    NETWORK_UNIT,
    Finding,
    failed,
    from_error,
    ok,
    skipped,
    warning,
)
from novacron.orchestration.doctor.runner import Check
from novacron.orchestration.networks.catalog import NetworkCatalog
from novacron.orchestration.networks.gateways import GatewayOwnership
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.survey import require_features
from novacron.orchestration.networks.tunnel_probe import TunnelProbe
from novacron.vm.errors import VmError


class GuestNetworkChecks:
    def __init__(
        self,
        catalog: NetworkCatalog,
        host: HostNetworks,
        gateways: GatewayOwnership,
        probe: TunnelProbe,
    ) -> None:
        self._catalog = catalog
        self._host = host
        self._gateways = gateways
        self._probe = probe

    def applicable(self) -> dict[str, Check]:
        """Return the checks by name; none without a guest network."""
        checks: dict[str, Check] = {
            f"network {name}": partial(self._check_network, network)
            for name, network in sorted(self._catalog.networks.items())
        }
        return {"guest-networks": self._check_service, **checks} if checks else {}

    async def _check_service(self) -> Finding:
        try:
            status = await self._host.service.status()
            for network in self._catalog.networks.values():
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
        if network.kind == "lan":
            return ok(f"on {network.bridge}")
        if why := self._gateways.missing.get(name):
            return failed("network.no_gateway", why, "check the nodes of the network", show)
        if failures := await self._probe.failing_peers(network):
            return _tunnel_failure(network, failures)
        if why := self._host.gateway_problems.get(name):
            return warning(
                "network.unfit_gateway",
                f"this node last failed as the gateway: {why}",
                "fix this host, then try it again as the gateway",
                f"novacron network edit {name} --gateway-node {self._host.own.name}",
            )
        gateway = self._catalog.gateways.get(name)
        where = f"gateway on {gateway.node_name}" if gateway else "choosing a gateway"
        return ok(f"{where}; frames of {network.mtu} bytes reach all connected nodes that have it")


def _tunnel_failure(network: GuestNetwork, failures: dict[str, str]) -> Finding:
    from novacron.vm.networks.description import VXLAN_PORT, WIREGUARD_PORT

    port = WIREGUARD_PORT if network.encrypted else VXLAN_PORT
    return failed(
        "network.tunnel",
        "; ".join(f"tunnel to {node}: {why}" for node, why in sorted(failures.items())),
        f"allow UDP port {port} between the hosts, and check the MTU of the path",
    )
