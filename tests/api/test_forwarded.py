"""Calls that one node passes on to another, through both of their applications."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import httpx
import pytest
import trio
import trio.testing

from novacron.api.forwarded import ForwardedCalls
from novacron.api.operations.caller import Caller
from novacron.api.operations.responses.cluster import ReleasedName
from novacron.api.rest.router import Router
from novacron.api.websocket.streams import Streams
from novacron.orchestration.nodes.calls import CALL
from novacron.security import Principal, Role
from tests.api.calling import calling, records
from tests.api.conftest import Node, running
from tests.api.in_cluster import StrandedStandIn
from tests.api.stand_ins import TASK_ID, OrchestrationStandIn
from tests.api.test_component import serving
from tests.api.websocket.test_streams import opened, refusal
from tests.orchestration.twins import Switchboard


class Pair:
    """Machine web is on node b, and a has none."""

    def __init__(self, board: Switchboard, a: Node, b: Node) -> None:
        self.board = board
        self.a, self.b = a, b
        self.here, self.there = a.orchestration, b.orchestration

    def on_record(self, node: Node, action: str) -> list[dict[str, Any]]:
        return [record for record in records(node) if record["action"] == action]


@pytest.fixture
async def pair(new_data_directory: Any) -> AsyncIterator[Pair]:
    board = Switchboard()
    async with AsyncExitStack() as stack:
        nodes = []
        for name in "ab":
            node = await stack.enter_async_context(running(new_data_directory()))
            orchestration = node.orchestration = OrchestrationStandIn(board.node(name))
            services = node.api()._services
            ForwardedCalls(
                Router(services).operations,
                Streams(services),
                node.security.audit,
                orchestration.peers,
            )
            nodes.append(node)
        a, b = nodes
        assert a.orchestration is not None
        a.orchestration.vms.is_empty = True
        a.orchestration.tasks.is_empty = True
        yield Pair(board, a, b)


async def test_a_machine_is_started_from_another_node_and_its_task_followed(pair: Pair) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        who = (await client.get("/api/v1/whoami")).json()["name"]
        started = await client.post("/api/v1/vms/web/start")
        assert (started.status_code, started.json()["task"]["id"]) == (202, TASK_ID)
        watched = await client.get(f"/api/v1/tasks/{TASK_ID}")
        assert watched.json()["state"] == "running"
        # Another run of this node remembers nothing, and asks all.
        pair.here.forwarder._tasks.clear()
        pair.there.tasks.advance("done")
        assert (await client.get(f"/api/v1/tasks/{TASK_ID}")).json()["state"] == "done"
    [(verb, _, caller)] = pair.there.calls
    assert (verb, caller) == ("start", f"token:{who}@a")
    assert pair.here.calls == []
    for node, actor in ((pair.a, f"token:{who}"), (pair.b, f"token:{who}@a")):
        begun, ended = pair.on_record(node, "vm.start")
        assert (begun["outcome"], ended["outcome"]) == ("started", "success")
        assert begun["actor"] == actor
        assert begun["target"] == "/api/v1/vms/web/start"
    assert begun["details"]["via"] == "a"


async def test_the_vms_node_records_the_client_behind_a_trusted_proxy(pair: Pair) -> None:
    for proxy, client_address in (("192.0.2.7", "198.51.100.1"), ("192.0.2.8", "192.0.2.7")):
        async with calling(pair.a, Role.OPERATOR, trusted_proxies=(proxy,)) as client:
            await client.post("/api/v1/vms/web/start", headers={"x-forwarded-for": "198.51.100.1"})
        record = pair.on_record(pair.b, "vm.start")[-1]
        assert (record["source"], record["details"]["client"]) == ("a", client_address)


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/vms/web", 200),
        ("GET", "/vms/web@b", 200),
        ("GET", "/vms/web@a", 404),
        ("GET", "/vms/web@nowhere", 404),
        ("GET", "/vms/web/firewall", 200),
        ("DELETE", "/vms/web/nics/52:54:00:00:00:01", 202),
        ("GET", "/nodes/b/networks", 200),
        ("GET", "/nodes/b/vms", 200),
        ("GET", "/nodes/b/node/capacity", 200),
        ("GET", "/nodes/b/images/debian-12", 200),
        ("GET", "/nodes/b/images/plan9", 404),
        ("GET", "/nodes/b/components", 200),
        ("GET", "/nodes/b/boot", 200),
        ("GET", "/nodes/b/configuration", 404),
        ("POST", "/nodes/b/tokens", 404),
        ("GET", "/vms/wep", 404),
    ],
)
async def test_answers_and_errors_are_those_of_the_machines_node(
    pair: Pair, method: str, path: str, status: int
) -> None:
    async with calling(pair.a, Role.ADMIN) as client:
        found = await client.request(method, f"/api/v1{path}")
        assert found.status_code == status, found.text
        if status == 200:
            async with calling(pair.b, Role.ADMIN) as direct:
                same = await direct.get(f"/api/v1{path.replace('/nodes/b', '').replace('@b', '')}")
                assert found.json() == same.json()


async def test_what_waits_is_waited_for_there(pair: Pair) -> None:
    async with calling(pair.a, Role.OPERATOR) as client, trio.open_nursery() as nursery:
        await client.post("/api/v1/vms/web/start")

        async def advance() -> None:
            await trio.testing.wait_all_tasks_blocked(0.05)
            pair.there.tasks.advance("done")

        nursery.start_soon(advance)
        waiting = {"wait": 20, "version": 1}
        found = await client.get(f"/api/v1/tasks/{TASK_ID}", params=waiting)
        assert found.json()["state"] == "done"


async def call(pair: Pair, role: str, **changes: Any) -> dict[str, Any]:
    """What node b says to a call that a node sends of its own making."""
    caller = {"kind": "token", "name": "eve", "role": role, "resources": ["*"]}
    body = {"name": "vm.start", "request": {"vm": "web"}, "caller": caller} | changes
    said: dict[str, Any] = await pair.here.peers.request("b", CALL.method, body)
    return said


async def test_the_machines_node_judges_by_itself(pair: Pair) -> None:
    for role in ("viewer", "node", "join"):
        said = await call(pair, role)
        assert said["problem"]["status"] == 403, role
    narrowed = {"kind": "token", "name": "eve", "role": "operator", "resources": ["tenant:blue"]}
    assert (await call(pair, "", caller=narrowed))["problem"]["status"] == 403
    assert pair.there.calls == []
    denied = pair.on_record(pair.b, "vm.start")
    assert {record["outcome"] for record in denied} == {"denied"}
    assert {record["actor"] for record in denied} == {"token:eve@a"}


async def test_a_nodes_word_makes_nobody_an_administrator_and_reaches_machines_alone(
    pair: Pair,
) -> None:
    assert "answer" in await call(pair, "admin")
    for name in ("token.create", "configuration.list", "transfer.start", "certificate.renew"):
        assert (await call(pair, "admin", name=name, request={}))["problem"]["status"] == 422
    assert "secret" not in json.dumps(await call(pair, "admin", request={"vm": ["secret"]}))


async def test_a_node_that_breaks_off_is_named(pair: Pair) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        pair.board.cut = (CALL.method, "answer")
        lost = await client.post("/api/v1/vms/web/start")
    assert lost.status_code == 503
    assert "b did not respond" in lost.json()["detail"]
    assert "`novacron nodes`" in lost.json()["remedy"]
    assert (lost.json()["code"], lost.json()["outcome"]) == ("vm.unresponsive", "unknown")
    assert "retry-after" not in lost.headers


async def test_all_machines_are_listed_with_their_nodes(pair: Pair) -> None:
    async with calling(pair.a, Role.VIEWER) as client:

        async def listed() -> httpx.Response:
            return await client.get("/api/v1/cluster/vms")

        found = (await listed()).json()
        assert found["vms"] == []
        assert [(vm["name"], vm["node"], vm["state"]) for vm in found["elsewhere"]] == [
            ("web", "b", "running")
        ]
        pair.board.broken = True
        found = (await listed()).json()
        [vm] = found["elsewhere"]
        assert (vm["name"], vm["state"]) == ("web", "unknown")
        assert found["nodes"][0]["status"] == "unknown"


async def test_tasks_of_all_nodes_are_listed_and_silent_ones_named(pair: Pair) -> None:
    pair.here.tasks.is_empty = False
    async with calling(pair.a, Role.VIEWER) as client:
        found = (await client.get("/api/v1/cluster/tasks")).json()
        assert [task["id"] for task in found["tasks"]] == [TASK_ID]
        assert [(task["id"], task["node"]) for task in found["elsewhere"]] == [(TASK_ID, "b")]
        pair.board.broken = True
        found = (await client.get("/api/v1/cluster/tasks", params={"state": "active"})).json()
        assert (len(found["tasks"]), found["elsewhere"]) == (1, [])
        for answer in found, (await client.get("/api/v1/cluster/trash")).json():
            [missing] = answer["missing_nodes"]
            assert (missing["name"], missing["reason"]) == ("b", "unreachable")


async def test_a_console_and_a_port_are_reached_through_another_node(pair: Pair) -> None:
    async with serving(pair.a.api()):
        async with opened(pair.a, "/vms/web/console") as stream:
            assert await stream.get_message() == b"login: "
            await stream.send_message(b"root\r")
            assert await pair.there.vms.guest.receive_some() == b"root\r"
            await pair.there.vms.guest.send_all(b"Password: ")
            assert await stream.get_message() == b"Password: "
        async with opened(pair.a, "/vms/web/port/22") as stream:
            guest = pair.there.vms.guest
            await stream.send_message(b"GET /")
            await stream.send_message(json.dumps({"end": True}))
            assert [await guest.receive_some(), await guest.receive_some()] == [b"GET /", b""]
            await guest.send_all(b"200")
            assert await stream.get_message() == b"200"
        status, problem = await refusal(pair.a, "/vms/web/screen")
        assert (status, problem["code"]) == (409, "vm.conflict")
        assert "has no screen" in problem["detail"]
    while len(pair.on_record(pair.b, "vm.connect")) < 2:
        await trio.sleep(0.01)
    assert pair.on_record(pair.b, "vm.console")[0]["actor"].endswith("@a")


async def test_events_are_followed_through_another_node(pair: Pair) -> None:
    async with serving(pair.a.api()), opened(pair.a, "/nodes/b/events") as stream:
        for name in ("web", "db"):
            await trio.testing.wait_all_tasks_blocked()
            pair.there.events.publish("vm", "1", name)
            assert json.loads(await stream.get_message())["name"] == name


async def test_files_go_both_ways_through_another_node(pair: Pair) -> None:
    async with serving(pair.a.api()):
        token = await pair.a.token(Role.OPERATOR)
        async with httpx.AsyncClient(
            base_url=f"http://{pair.a.view.addresses['rest']}/api/v1",
            headers={"authorization": f"Bearer {token}"},
        ) as client:
            sent = await client.put("/nodes/b/images/upload?name=disk", content=b"x" * 3_000_000)
            assert (sent.status_code, sent.json()["task"]["id"]) == (202, TASK_ID)
        assert pair.there.calls[-1][-1] == 3_000_000
        async with opened(pair.a, "/vms/web/export") as stream:
            size = 0
            while isinstance(message := await stream.get_message(), bytes):
                size += len(message)
            assert (size, json.loads(message)["end"]) == (3_000_001, True)


async def test_only_a_node_that_nobody_sees_can_be_removed(pair: Pair) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        for name, why in (("a", "itself"), ("b", "still responds")):
            refused = await client.delete(f"/api/v1/cluster/nodes/{name}")
            assert refused.status_code == 409
            assert f"cannot remove {name} " in refused.json()["detail"]
            assert why in refused.json()["detail"]
        pair.board.broken = True
        removed = await client.delete("/api/v1/cluster/nodes/b")
        assert removed.json() == {"node_id": "b", "name": "b", "vms": ["web"], "fates": []}
    assert pair.a.network is not None
    assert pair.a.network.retired == pair.here.failover.given_up == ["b"]
    assert pair.a.state is not None
    assert pair.a.state.confirmed_removal == "b"


async def test_a_removal_that_a_peer_forwards_frees_no_vote(pair: Pair) -> None:
    pair.board.broken = True
    [remove] = [
        one for one in Router(pair.a.api()._services).operations if one.name == "node.remove"
    ]
    caller = Caller(Principal("token", "claimed", Role.OPERATOR), via="spare")
    await remove.handler(caller, remove.request_record().model_validate({"node": "b"}))
    assert pair.a.network is not None
    assert pair.a.state is not None
    assert (pair.a.network.retired, pair.a.state.confirmed_removal) == (["b"], "")


async def test_only_a_silent_nodes_name_is_released(pair: Pair) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        await client.get("/api/v1/cluster/vms")
        assert (await client.delete("/api/v1/cluster/vm-names/web")).status_code == 409
        assert (await client.delete("/api/v1/cluster/vm-names/db")).status_code == 404
        pair.board.broken = True
        released = ReleasedName.model_validate(
            (await client.delete("/api/v1/cluster/vm-names/web")).json()
        )
    assert [vm.node for vm in released.vms] == ["b"]


async def test_a_silent_node_is_unknown_with_those_who_see_it(pair: Pair) -> None:
    assert pair.a.network is not None
    rows = pair.a.network.nodes()
    pair.a.network.nodes = lambda: [rows[0], rows[1] | {"node_id": "b"}]  # type: ignore[method-assign]
    async with calling(pair.a, Role.VIEWER) as client:
        up = (await client.get("/api/v1/cluster/nodes")).json()["nodes"][1]
        assert (up["status"], up["vms"]) == ("up", {"running": 1, "all": 1})
        pair.board.broken = True
        pair.here.peers.round_trips = dict
        gone = (await client.get("/api/v1/cluster/nodes")).json()["nodes"][1]
    assert (gone["status"], gone["seen_by"], gone["not_seen_by"]) == ("unknown", [], ["a"])
    assert gone["vms"] == up["vms"], "what was known last"
    assert (up["in_doubt"], gone["in_doubt"]) == (False, True)


async def test_a_machine_is_made_on_the_node_that_is_named_and_else_on_the_best(pair: Pair) -> None:
    pair.here.tasks.is_empty = False
    async with calling(pair.a, Role.OPERATOR) as client:
        for path in ("/vms", "/nodes/a/vms", "/nodes/b/vms"):
            created = await client.post(f"/api/v1{path}", json={"name": "db"})
            assert created.status_code == 202, created.text
    assert pair.here.scheduler.vms_named == [False, True]
    assert pair.there.scheduler.vms_named == [True]


async def test_the_trash_of_another_node_is_listed_restored_and_purged(pair: Pair) -> None:
    entry = {"id": "3f2a9c1e-0000", "created_at": 1.0}
    pair.there.trash.entries.append(entry)
    async with calling(pair.a, Role.OPERATOR) as client:
        assert (await client.get("/api/v1/trash")).json() == {"entries": []}
        assert (await client.get("/api/v1/cluster/trash")).json() == {
            "entries": [entry],
            "missing_nodes": [],
        }
        assert (await client.post("/api/v1/trash/3F2A/restore")).status_code == 202
        assert (await client.delete("/api/v1/trash/3f2a9c1e")).status_code == 202
    for action in ("trash.restore", "trash.purge"):
        outcomes = [record["outcome"] for record in pair.on_record(pair.b, action)]
        assert outcomes == ["started", "success"]


async def test_a_vm_is_shown_from_the_catalog_while_its_dead_nodes_session_lingers(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Stranded(StrandedStandIn):
        async def find(self, reference: str, node: str, *, live_first: bool = True) -> Any:
            return None if live_first else "its-id"

        async def view(self, id: str) -> Any:
            return {"id": id, "state": "unknown"}

    async def hang(*arguments: Any, **options: Any) -> None:
        await trio.sleep_forever()

    orchestration = pair.a.orchestration
    assert orchestration is not None
    monkeypatch.setattr("novacron.api.rest.router.REMOTE_READ_TIMEOUT_SECONDS", 0.01)
    monkeypatch.setattr(orchestration.failover, "stranded", Stranded())
    monkeypatch.setattr(orchestration.forwarder, "forward", hang)
    async with calling(pair.a, Role.VIEWER) as client:
        assert (await client.get("/api/v1/vms/web")).json() == {"id": "its-id", "state": "unknown"}
