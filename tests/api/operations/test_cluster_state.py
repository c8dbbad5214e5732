"""What can be asked about the state that nodes share."""

from __future__ import annotations

from novacron.api.operations.response_models import (
    ClusterBackupPart,
    ClusterBackupUpload,
    ClusterRestore,
    ClusterView,
)
from novacron.cluster.state.component import StateComponent
from novacron.security import Role
from tests.api.calling import calling, records
from tests.api.nodes import Node, Pair


async def test_any_viewer_sees_who_keeps_the_state(node: Node) -> None:
    async with calling(node, Role.VIEWER) as client:
        answer = await client.get("/api/v1/cluster")
        assert answer.status_code == 200
        assert ClusterView.model_validate_json(answer.content).leader == node.name
        refused = await client.post("/api/v1/cluster/recover", json={"others_stay_off": True})
        assert refused.status_code == 403


async def test_an_administrator_gives_the_word_that_the_others_stay_off(pair: Pair) -> None:
    node = pair.b
    await pair.a.real.stop()
    async with calling(node, Role.ADMIN) as client:
        refused = await client.post("/api/v1/cluster/recover", json={})
        assert (refused.status_code, refused.json()["code"]) == (409, "state.refused")
        # Node b has no copy of the state to recover from.
        body = {"others_stay_off": True, "start_over": True}
        done = await client.post("/api/v1/cluster/recover", json=body)
        assert done.status_code == 200, done.text
        assert ClusterView.model_validate_json(done.content).leader == "b"
    told = [(r["action"], r["outcome"]) for r in records(node) if r["action"] == "cluster.recover"]
    assert told == [
        ("cluster.recover", "started"),
        ("cluster.recover", "failure"),
        ("cluster.recover", "started"),
        ("cluster.recover", "success"),
    ]


async def test_only_an_administrator_backs_up_and_restores(node: Node) -> None:
    async with calling(node, Role.OPERATOR) as client:
        for path in ("backup", "restore/parts", "restore"):
            assert (await client.post(f"/api/v1/cluster/{path}", json={})).status_code == 403
    store = await node.real[StateComponent].store()
    async with calling(node, Role.ADMIN) as client:
        await store.put("c/vm-names/db", b'{"vms": {}}')
        answer = await client.post("/api/v1/cluster/backup", json={})
        data = ClusterBackupPart.model_validate_json(answer.content).data
        await store.delete("c/vm-names/db")
        answer = await client.post("/api/v1/cluster/restore/parts", json={"data": "ä"})
        assert (answer.status_code, answer.json()["code"]) == (422, "state.backup_invalid")
        answer = await client.post("/api/v1/cluster/restore/parts", json={"data": data})
        upload = ClusterBackupUpload.model_validate_json(answer.content)
        answer = await client.post("/api/v1/cluster/restore", json={"id": upload.id})
        assert ClusterRestore.model_validate_json(answer.content).restored == {"vm-names": 1}
    audited = {(r["action"], r["outcome"]) for r in records(node)}
    assert {("cluster.backup", "success"), ("cluster.restore", "success")} <= audited


async def test_a_node_without_the_component_says_so(node: Node) -> None:
    node.injected[StateComponent] = None
    async with calling(node, Role.VIEWER) as client:
        answer = await client.get("/api/v1/cluster")
        assert (answer.status_code, answer.json()["code"]) == (503, "api.not_here")
