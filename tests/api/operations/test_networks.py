"""The routes of guest networks: who may call them, and what reaches the node."""

from __future__ import annotations

from novacron.api.operations import response_models
from novacron.security import Role
from tests.api.calling import calling, records
from tests.api.nodes import Node

LAN = {
    "name": "lan",
    "bridge": "br0",
    "vlan": 20,
    "subnets": ["192.0.2.0/24"],
    "dns": ["192.0.2.53"],
}
CHANGES = (
    ("POST", "/networks", LAN, 201),
    ("PATCH", "/networks/lan", {"dns": []}, 200),
    ("DELETE", "/networks/lan", None, 200),
)


async def test_only_an_administrator_changes_networks_and_is_audited(node: Node) -> None:
    async with calling(node, Role.OPERATOR) as client:
        for method, path, body, _ in CHANGES:
            assert (await client.request(method, f"/api/v1{path}", json=body)).status_code == 403
    assert (await node.get("/networks"))["networks"] == []
    answers = []
    async with calling(node, Role.ADMIN) as client:
        for method, path, body, status in CHANGES:
            response = await client.request(method, f"/api/v1{path}", json=body)
            assert response.status_code == status, response.text
            record = (
                response_models.DeletedNetwork
                if method == "DELETE"
                else response_models.GuestNetwork
            )
            answers.append(record.model_validate_json(response.content))
    created, edited, deleted = answers
    assert (created.name, created.bridge, created.vlan) == ("lan", "br0", 20)
    assert (created.dns, edited.dns, deleted.name) == (["192.0.2.53"], [], "lan")
    assert (await node.get("/networks"))["networks"] == []
    done = [one["action"] for one in records(node) if one["outcome"] == "success"]
    assert done[-3:] == ["network.create", "network.edit", "network.delete"]
