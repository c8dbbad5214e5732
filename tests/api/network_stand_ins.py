"""Stand-ins for guest networks and firewalls, which note what they are asked for."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any


def network_view(name: str = "backend", **changes: Any) -> dict[str, Any]:
    """A private network with the VM web, whose gateway is on node-a."""
    port = {"protocol": "tcp", "host_address": "0.0.0.0", "host_port": 443, "guest_port": 8443}
    nic = {"vm": "web", "mac": "52:54:00:00:00:01", "addresses": ["10.20.0.2"], "publish": [port]}
    return {
        "name": name,
        "id": 1,
        "kind": "private",
        "created_at": 1_700_000_000.0,
        "bridge": None,
        "vlan": None,
        "subnets": ["10.20.0.0/24"],
        "gateways": ["10.20.0.1"],
        "dns": [],
        "domain": f"{name}.internal",
        "mtu": 1450,
        "nat": True,
        "outside_addresses": [],
        "encrypted": False,
        "encryption_why": "node-b lacks WireGuard",
        "default": False,
        "gateway_node": "node-a",
        "nic_count": 1,
        "nics": [nic],
        "nodes": [{"name": "node-a", "ready": True, "why": ""}],
    } | changes


def firewall_view(**changes: Any) -> dict[str, Any]:
    rule = {"number": 1, "action": "allow", "direction": "in", "traffic": "tcp:22", "peer": "db"}
    return {"vm": "web", "inbound": "deny", "outbound": "allow", "rules": [rule]} | changes


class NetworksStandIn:
    def __init__(self, told: list[tuple[Any, ...]]) -> None:
        self._told = told

    async def list(self) -> dict[str, Any]:
        return {"networks": [network_view(nics=[])]}

    async def view(self, name: str) -> dict[str, Any]:
        return network_view(name)

    async def create(self, request: Any) -> dict[str, Any]:
        self._told.append(("create", request))
        return network_view(request.name)

    async def edit(self, request: Any) -> dict[str, Any]:
        self._told.append(("edit", request))
        return network_view(request.network)

    async def delete(self, name: str) -> dict[str, Any]:
        self._told.append(("delete", name))
        return {"name": name}


class FirewallsStandIn:
    def __init__(self, told: list[tuple[Any, ...]]) -> None:
        self._told = told

    def __getattr__(self, name: str) -> Callable[[Any], Awaitable[dict[str, Any]]]:
        async def respond(request: Any) -> dict[str, Any]:
            self._told.append((name, request))
            return firewall_view()

        if name not in ("read", "edit", "add_rule", "remove_rule"):
            raise AttributeError(name)
        return respond
