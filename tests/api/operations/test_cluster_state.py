"""What can be asked about the state that nodes share."""

from __future__ import annotations

from pathlib import Path

from novacron.api.operations.responses import (
    ClusterBackupPart,
    ClusterBackupUpload,
    ClusterRestore,
    ClusterView,
)
from novacron.security import Role
from tests.api.calling import calling, records
from tests.api.conftest import Node
from tests.cluster.state.nodes import state_nodes


async def test_any_viewer_sees_who_keeps_the_state(node: Node) -> None:
    async with calling(node, Role.VIEWER) as client:
        answer = await client.get("/api/v1/cluster")
        assert answer.status_code == 200
        assert ClusterView.model_validate_json(answer.content).leader == "node-a"
        refused = await client.post("/api/v1/cluster/recover", json={"others_stay_off": True})
        assert refused.status_code == 403


async def test_an_administrator_gives_the_word_that_the_others_stay_off(node: Node) -> None:
    async with calling(node, Role.ADMIN) as client:
        refused = await client.post("/api/v1/cluster/recover", json={})
        assert (refused.status_code, refused.json()["code"]) == (409, "state.refused")
        done = await client.post("/api/v1/cluster/recover", json={"others_stay_off": True})
        assert done.status_code == 200
    told = [(r["action"], r["outcome"]) for r in records(node) if r["action"] == "cluster.recover"]
    assert told == [
        ("cluster.recover", "started"),
        ("cluster.recover", "failure"),
        ("cluster.recover", "started"),
        ("cluster.recover", "success"),
    ]


async def test_only_an_administrator_backs_up_and_restores(node: Node, tmp_path: Path) -> None:
    async with calling(node, Role.OPERATOR) as client:
        for path in ("backup", "restore/parts", "restore"):
            assert (await client.post(f"/api/v1/cluster/{path}", json={})).status_code == 403
    async with state_nodes(tmp_path, 1) as (holder,), calling(node, Role.ADMIN) as client:
        node.state.service = holder.service
        await holder.service.store.put("c/vms/db", b"{}")
        answer = await client.post("/api/v1/cluster/backup", json={})
        data = ClusterBackupPart.model_validate_json(answer.content).data
        await holder.service.store.delete("c/vms/db")
        answer = await client.post("/api/v1/cluster/restore/parts", json={"data": "ä"})
        assert (answer.status_code, answer.json()["code"]) == (422, "state.backup_invalid")
        answer = await client.post("/api/v1/cluster/restore/parts", json={"data": data})
        upload = ClusterBackupUpload.model_validate_json(answer.content)
        answer = await client.post("/api/v1/cluster/restore", json={"id": upload.id})
        assert ClusterRestore.model_validate_json(answer.content).restored == {"vms": 1}
    audited = {(r["action"], r["outcome"]) for r in records(node)}
    assert {("cluster.backup", "success"), ("cluster.restore", "success")} <= audited


async def test_a_node_without_the_component_says_so(node: Node) -> None:
    node.state = None
    async with calling(node, Role.VIEWER) as client:
        answer = await client.get("/api/v1/cluster")
        assert (answer.status_code, answer.json()["code"]) == (503, "api.not_here")
