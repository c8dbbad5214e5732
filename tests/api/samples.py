"""Sample responses, for the tests of how commands print them."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

from novacron.dwcp.amst.transfers.options import TransferOptions
from novacron.dwcp.amst.transfers.outgoing import OutgoingTransfer
from novacron.dwcp.amst.transfers.store import TransferRecord
from novacron.dwcp.hde.report import EMPTY_REPORT

PEER = "7669cb21-1172-4075-8681-64e18d2a00f6"


def transfer_view(id: str, **changes: Any) -> dict[str, Any]:
    """A view as the node sends it; it has the members of a real one, and no others."""
    view: dict[str, Any] = {
        "id": id,
        "direction": "send",
        "role": "sender",
        "peer": PEER,
        "state": "moving",
        "why": "",
        "remedy": "",
        "paths": ["/srv/images/a.qcow2"],
        "destination": "/srv/images/",
        "created_at": 1_700_000_000.0,
        "started_at": 1_700_000_000.5,
        "finished_at": None,
        "files_total": 2,
        "files_done": 1,
        "bytes_total": 4 * 1024**3,
        "bytes_done": 1024**3,
        "bytes_moved": 512 * 1024**2,
        "bytes_zero": 512 * 1024**2,
        "bytes_resent": 0,
        "bytes_deduplicated": 0,
        "wire_bytes": 513 * 1024**2,
        "rate_bps": 256e6,
        "eta_seconds": 12.0,
        "streams": 8,
        "mover": "tcp",
        "protocol": 3,
        "encrypted": True,
        "priority": "normal",
        "limit_bps": 0,
        "deadline_at": None,
        "current": "/srv/images/a.qcow2",
        "errors": [],
        "files_skipped": 0,
        "skipped": [],
    }
    record = TransferRecord("0" * 32, PEER, 1_700_000_000.0, TransferOptions([], ""))
    real = OutgoingTransfer(Mock(), record).view()
    assert (view | changes).keys() <= real.keys()
    changes["coding"] = changes.get("coding", EMPTY_REPORT).as_json()
    return real | view | changes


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
