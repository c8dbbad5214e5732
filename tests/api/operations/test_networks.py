"""The routes of guest networks: who may call them, and what reaches the node."""

from __future__ import annotations

from novacron.api.operations import responses
from novacron.orchestration.networks.requests import CreateNetwork, EditNetwork
from novacron.security import Role
from tests.api.calling import calling, records
from tests.api.conftest import Node

CHANGES = (
    ("POST", "/networks", {"name": "lan", "bridge": "br0", "vlan": 20}, 201),
    ("PATCH", "/networks/lan", {"dns": []}, 200),
    ("DELETE", "/networks/lan", None, 200),
)


async def test_only_an_administrator_changes_networks_and_is_audited(node: Node) -> None:
    assert node.orchestration is not None
    async with calling(node, Role.OPERATOR) as client:
        for method, path, body, _ in CHANGES:
            assert (await client.request(method, f"/api/v1{path}", json=body)).status_code == 403
    assert node.orchestration.calls == []
    async with calling(node, Role.ADMIN) as client:
        for method, path, body, status in CHANGES:
            response = await client.request(method, f"/api/v1{path}", json=body)
            assert response.status_code == status
            record = responses.DeletedNetwork if method == "DELETE" else responses.GuestNetwork
            record.model_validate_json(response.content)
    assert node.orchestration.calls == [
        ("create", CreateNetwork(name="lan", bridge="br0", vlan=20)),
        ("edit", EditNetwork(network="lan", dns=())),
        ("delete", "lan"),
    ]
    done = [one["action"] for one in records(node) if one["outcome"] == "success"]
    assert done[-3:] == ["network.create", "network.edit", "network.delete"]
