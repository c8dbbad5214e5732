"""Calls that one node passes on to another, through both of their applications."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import Mock, patch

import httpx
import pytest
import trio
import trio.testing

from novacron.api.operations.caller import Caller
from novacron.api.operations.response_models import ReleasedName
from novacron.api.rest.router import Router
from novacron.cluster.state.component import StateComponent
from novacron.orchestration.nodes.calls import CALL
from novacron.security import Principal, Role
from tests.api.calling import calling, concluded, on_record, outcomes
from tests.api.nodes import Pair
from tests.api.vm_layer import (
    MIB,
    SMALL_VM,
    Guest,
    HeldTask,
    Vm,
    add_disk_with_data,
    create_vm,
    done,
    features,
    parts,
)
from tests.api.websocket.test_streams import opened, refusal
from tests.waiting import DEADLINE


async def test_a_vm_is_stopped_from_another_node_and_its_task_followed(
    pair: Pair, web_on_b: Vm
) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        who = (await client.get("/api/v1/whoami")).json()["name"]
        task = await done(pair.a, await client.post("/api/v1/vms/web/stop"))
        # Another run of this node remembers nothing, and asks all.
        (await features(pair.a)).forwarder._tasks.clear()
        assert (await client.get(f"/api/v1/tasks/{task['id']}")).json() == task
    assert (task["kind"], task["caller"]) == ("vm.stop", f"token:{who}@{pair.a.id}")
    assert (await pair.b.get("/tasks"))["tasks"][0] == task
    assert (await pair.a.get("/tasks"))["tasks"] == []
    for node, actor in ((pair.a, f"token:{who}"), (pair.b, f"token:{who}@{pair.a.id}")):
        begun, ended = await concluded(node, "vm.stop")
        assert (begun["outcome"], ended["outcome"]) == ("started", "success")
        assert begun["actor"] == actor
        assert begun["target"] == "/api/v1/vms/web/stop"
    assert begun["details"]["via"] == pair.a.id


async def test_only_changes_and_their_tasks_make_the_next_placement_ask_a_node(
    pair: Pair, web_on_b: Vm
) -> None:
    with patch.object((await features(pair.a)).forwarder._neighbours, "note_call") as noted:
        for path in ("/vms/web", "/nodes/b/vms", "/nodes/b/tasks"):
            await pair.a.get(path)
        noted.assert_not_called()
        async with calling(pair.a, Role.OPERATOR) as client:
            accepted = await client.post("/api/v1/vms/web/stop")
        noted.assert_called_once_with(pair.b.id)
        task = await done(pair.a, accepted)
        noted.reset_mock()
        await pair.a.get(f"/tasks/{task['id']}")
        noted.assert_called_once_with(pair.b.id)


async def test_the_vms_node_records_the_client_behind_a_trusted_proxy(
    pair: Pair, web_on_b: Vm
) -> None:
    for proxy, client_address in (("192.0.2.7", "198.51.100.1"), ("192.0.2.8", "192.0.2.7")):
        async with calling(pair.a, Role.OPERATOR, trusted_proxies=(proxy,)) as client:
            await client.post("/api/v1/vms/web/stop", headers={"x-forwarded-for": "198.51.100.1"})
        record = (await concluded(pair.b, "vm.stop"))[-1]
        assert (record["source"], record["details"]["client"]) == (pair.a.id, client_address)


FORWARDED = [
    ("GET", "/vms/web", 200),
    ("GET", "/vms/web@b", 200),
    ("GET", "/vms/web@a", 404),
    ("GET", "/vms/web@nowhere", 404),
    ("GET", "/vms/web/firewall", 200),
    ("DELETE", "/vms/web/nics/{nic}", 202),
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
]


async def test_answers_and_errors_are_those_of_the_vms_node(pair: Pair, web_on_b: Vm) -> None:
    async with pair.b.client() as direct, calling(pair.a, Role.ADMIN) as client:
        await done(
            pair.b, await direct.put("/images/upload?name=debian-12&kind=disk", content=bytes(512))
        )
        [nic] = (await pair.b.get("/vms/web"))["nics"]
        for method, path, status in FORWARDED:
            found = await client.request(method, f"/api/v1{path.format(nic=nic['mac'])}")
            assert found.status_code == status, (path, found.text)
            if status == 202:
                await done(pair.a, found)
            elif status == 200:
                same = await direct.get(path.replace("/nodes/b", "").replace("@b", ""))
                # A loop may run, or a feature load, between two readings of a live node.
                deadline = trio.current_time() + DEADLINE
                while found.json() != same.json() and trio.current_time() < deadline:
                    await trio.sleep(0.1)
                    found, same = await client.get(found.url), await direct.get(same.url)
                assert found.json() == same.json(), path


async def test_what_waits_is_waited_for_there(pair: Pair) -> None:
    task = await HeldTask.start(pair.b)

    async def finish() -> None:
        while not task.waiters:
            await trio.sleep(0.01)
        await task.finish()

    async with calling(pair.a, Role.OPERATOR) as client, trio.open_nursery() as nursery:
        nursery.start_soon(finish)
        waiting = {"wait": 20, "version": task.version}
        found = await client.get(f"/api/v1/tasks/{task.id}", params=waiting)
        assert found.json()["state"] == "done"


async def call(pair: Pair, role: str, **changes: Any) -> dict[str, Any]:
    """What node b says to a call that a node sends of its own making."""
    caller = {"kind": "token", "name": "eve", "role": role, "resources": ["*"]}
    body = {"name": "vm.stop", "request": {"vm": "web"}, "caller": caller} | changes
    said: dict[str, Any] = await parts(pair.a).peers.request(pair.b.id, CALL.method, body)
    return said


async def test_the_machines_node_judges_by_itself(pair: Pair, web_on_b: Vm) -> None:
    for role in ("viewer", "node", "join"):
        said = await call(pair, role)
        assert said["problem"]["status"] == 403, role
    narrowed = {"kind": "token", "name": "eve", "role": "operator", "resources": ["tenant:blue"]}
    assert (await call(pair, "", caller=narrowed))["problem"]["status"] == 403
    assert [task["kind"] for task in (await pair.b.get("/tasks"))["tasks"]] == ["vm.create"]
    denied = on_record(pair.b, "vm.stop")
    assert {record["outcome"] for record in denied} == {"denied"}
    assert {record["actor"] for record in denied} == {f"token:eve@{pair.a.id}"}


async def test_a_nodes_word_makes_nobody_an_administrator_and_reaches_machines_alone(
    pair: Pair, web_on_b: Vm
) -> None:
    assert "answer" in await call(pair, "admin")
    for name in ("token.create", "configuration.list", "transfer.start", "certificate.renew"):
        assert (await call(pair, "admin", name=name, request={}))["problem"]["status"] == 422
    assert "secret" not in json.dumps(await call(pair, "admin", request={"vm": ["secret"]}))


async def test_a_node_that_breaks_off_is_named(pair: Pair, web_on_b: Vm) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        pair.link.cut = (CALL.method, "answer")
        lost = await client.post("/api/v1/vms/web/stop")
    assert lost.status_code == 503
    assert "b did not respond" in lost.json()["detail"]
    assert "`novacron nodes`" in lost.json()["remedy"]
    assert (lost.json()["code"], lost.json()["outcome"]) == ("vm.unresponsive", "unknown")
    assert "retry-after" not in lost.headers


async def test_all_machines_are_listed_with_their_nodes(pair: Pair, web_on_b: Vm) -> None:
    async with calling(pair.a, Role.VIEWER) as client:

        async def listed() -> httpx.Response:
            return await client.get("/api/v1/cluster/vms")

        found = (await listed()).json()
        assert found["vms"] == []
        assert [(vm["name"], vm["node"], vm["state"]) for vm in found["elsewhere"]] == [
            ("web", "b", "stopped")
        ]
        pair.link.broken = True
        found = (await listed()).json()
        [vm] = found["elsewhere"]
        assert (vm["name"], vm["state"]) == ("web", "unknown")
        assert found["nodes"][0]["status"] == "unknown"


async def test_tasks_of_all_nodes_are_listed_and_silent_ones_named(pair: Pair) -> None:
    own, other = await HeldTask.start(pair.a), await HeldTask.start(pair.b)
    async with calling(pair.a, Role.VIEWER) as client:
        found = (await client.get("/api/v1/cluster/tasks")).json()
        assert [task["id"] for task in found["tasks"]] == [own.id]
        assert [(task["id"], task["node"]) for task in found["elsewhere"]] == [(other.id, "b")]
        pair.link.broken = True
        found = (await client.get("/api/v1/cluster/tasks", params={"state": "active"})).json()
        assert (len(found["tasks"]), found["elsewhere"]) == (1, [])
        for answer in found, (await client.get("/api/v1/cluster/trash")).json():
            [missing] = answer["missing_nodes"]
            assert (missing["name"], missing["reason"]) == ("b", "unreachable")


async def test_a_console_and_a_port_are_reached_through_another_node(
    pair: Pair, guest: Guest, web_on_b: Vm
) -> None:
    async with opened(pair.a, "/vms/web/console") as stream:
        assert await stream.get_message() == b"login: "
        await stream.send_message(b"root\r")
        assert await guest.end.receive_some() == b"root\r"
        await guest.end.send_all(b"Password: ")
        assert await stream.get_message() == b"Password: "
    async with opened(pair.a, "/vms/web/port/22") as stream:
        await stream.send_message(b"GET /")
        await stream.send_message(json.dumps({"end": True}))
        assert [await guest.end.receive_some(), await guest.end.receive_some()] == [b"GET /", b""]
        await guest.end.send_all(b"200")
        assert await stream.get_message() == b"200"
    status, problem = await refusal(pair.a, "/vms/web/screen")
    assert (status, problem["code"]) == (409, "vm.conflict")
    assert "has no VNC display" in problem["detail"]
    while len(on_record(pair.b, "vm.connect")) < 2:
        await trio.sleep(0.01)
    assert on_record(pair.b, "vm.console")[0]["actor"].endswith(f"@{pair.a.id}")


async def test_events_are_followed_through_another_node(pair: Pair) -> None:
    async with opened(pair.a, "/nodes/b/events") as stream:
        for name in ("web", "db"):
            await trio.testing.wait_all_tasks_blocked()
            parts(pair.b).events.publish("vm", "1", name)
            assert json.loads(await stream.get_message())["name"] == name


async def test_files_go_both_ways_through_another_node(pair: Pair) -> None:
    data = os.urandom(3 * MIB)
    async with pair.a.client(await pair.a.token(Role.OPERATOR)) as client:
        await done(
            pair.a, await client.put("/nodes/b/images/upload?name=base&kind=disk", content=data)
        )
    assert (await pair.b.get("/images/base"))["sha256"] == hashlib.sha256(data).hexdigest()
    await create_vm(pair.b, image="base")
    async with opened(pair.a, "/vms/web/export") as stream:
        archive = b""
        while isinstance(message := await stream.get_message(), bytes):
            archive += message
    assert len(archive) > len(data)
    assert json.loads(message) == {"end": True, "sha256": hashlib.sha256(archive).hexdigest()}


async def lose_b(pair: Pair) -> None:
    """Stop node b, once a knows its VMs."""
    await pair.a.get("/cluster/vms")
    await pair.b.real.stop()


@contextmanager
def spied(owner: object, method: str) -> Iterator[Mock]:
    with patch.object(owner, method, wraps=getattr(owner, method)) as spy:
        yield spy


async def test_only_a_node_that_nobody_sees_can_be_removed(pair: Pair, web_on_b: Vm) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        for name, why in (("a", "itself"), ("b", "still responds")):
            refused = await client.delete(f"/api/v1/cluster/nodes/{name}")
            assert refused.status_code == 409
            assert f"cannot remove {name} " in refused.json()["detail"]
            assert why in refused.json()["detail"]
        await lose_b(pair)
        with (
            spied((await features(pair.a)).fencing, "declare_lost") as lost,
            spied(pair.a.real[StateComponent], "confirm_removal") as confirmed,
        ):
            removed = (await client.delete("/api/v1/cluster/nodes/b")).json()
    assert (removed["node_id"], removed["name"], removed["vms"]) == (pair.b.id, "b", ["web"])
    assert [one["name"] for one in (await pair.a.get("/nodes"))["nodes"]] == ["a"]
    lost.assert_awaited_once_with(pair.b.id)
    confirmed.assert_awaited_once_with(pair.b.id)


async def test_a_removal_that_a_peer_forwards_frees_no_vote(pair: Pair) -> None:
    await lose_b(pair)
    [remove] = [
        one for one in Router(pair.a.api()._services).operations if one.name == "node.remove"
    ]
    caller = Caller(Principal("token", "claimed", Role.OPERATOR), via="spare")
    with spied(pair.a.real[StateComponent], "confirm_removal") as confirmed:
        await remove.handler(caller, remove.request_record().model_validate({"node": "b"}))
    assert [one["name"] for one in (await pair.a.get("/nodes"))["nodes"]] == ["a"]
    confirmed.assert_not_called()


async def test_only_a_silent_nodes_name_is_released(pair: Pair, web_on_b: Vm) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        await client.get("/api/v1/cluster/vms")
        assert (await client.delete("/api/v1/cluster/vm-names/web")).status_code == 409
        assert (await client.delete("/api/v1/cluster/vm-names/db")).status_code == 404
        await lose_b(pair)
        released = ReleasedName.model_validate(
            (await client.delete("/api/v1/cluster/vm-names/web")).json()
        )
    assert [vm.node for vm in released.vms] == ["b"]


async def test_a_silent_node_is_unknown_with_those_who_see_it(pair: Pair, web_on_b: Vm) -> None:
    async with calling(pair.a, Role.VIEWER) as client:
        up = (await client.get("/api/v1/cluster/nodes")).json()["nodes"][1]
        assert (up["status"], up["vms"]) == ("up", {"running": 0, "all": 1})
        await lose_b(pair)
        # A node is suspect only if it holds a lease, which takes a running fail-over VM.
        with patch.object((await features(pair.a)).fencing, "suspect_nodes", lambda: [pair.b.id]):
            gone = (await client.get("/api/v1/cluster/nodes")).json()["nodes"][1]
    assert (gone["status"], gone["seen_by"], gone["not_seen_by"]) == ("unknown", [], ["a"])
    assert gone["vms"] == up["vms"], "what was known last"
    assert (up["in_doubt"], gone["in_doubt"]) == (False, True)


async def test_a_vm_is_made_on_the_node_that_is_named_and_else_on_the_best(pair: Pair) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:

        async def create(name: str, prefix: str = "") -> httpx.Response:
            return await client.post(f"/api/v1{prefix}/vms", json=SMALL_VM | {"name": name})

        for name in "ab":
            await done(pair.a, await create(f"on-{name}", f"/nodes/{name}"))
        await client.post("/api/v1/node/cordon", json={"reason": "repairs"})
        await done(pair.a, await create("anywhere"))
        assert (await create("refused", "/nodes/a")).status_code == 409
    for node, names in ((pair.a, ["on-a"]), (pair.b, ["anywhere", "on-b"])):
        assert [vm["name"] for vm in (await node.get("/vms"))["vms"]] == names


async def test_the_trash_of_another_node_is_listed_restored_and_purged(
    pair: Pair, web_on_b: Vm
) -> None:
    async with pair.a.client(await pair.a.token(Role.OPERATOR)) as client:
        for name in ("one", "two"):
            await add_disk_with_data(pair.b, name)
            await done(pair.a, await client.delete(f"/vms/web/disks/{name}"))
        assert (await client.get("/trash")).json()["entries"] == []
        listed = (await client.get("/cluster/trash")).json()
        assert listed == {"entries": (await pair.b.get("/trash"))["entries"], "missing_nodes": []}
        first, second = (entry["id"] for entry in listed["entries"])
        await done(pair.a, await client.post(f"/trash/{first[:6].upper()}/restore"))
        await done(pair.a, await client.delete(f"/trash/{second[:8]}"))
    assert (await pair.b.get("/trash"))["entries"] == []
    for action in ("trash.restore", "trash.purge"):
        assert outcomes(pair.b, action) == ["started", "success"]


async def test_a_vm_is_shown_from_the_catalog_while_its_dead_nodes_session_lingers(
    pair: Pair, web_on_b: Vm, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hang(*arguments: Any, **options: Any) -> None:
        await trio.sleep_forever()

    async def find(reference: str, node: str, *, live_first: bool = True) -> Any:
        return None if live_first else web_on_b["id"]

    async def view(id: str) -> Any:
        return {"id": id, "state": "unknown"}

    monkeypatch.setattr("novacron.api.rest.router.REMOTE_READ_TIMEOUT_SECONDS", 0.01)
    monkeypatch.setattr((await features(pair.a)).forwarder, "forward", hang)
    # The catalog calls a VM stranded only after its node's lease has run out.
    monkeypatch.setattr((await features(pair.a)).stranded, "find", find)
    monkeypatch.setattr((await features(pair.a)).stranded, "view", view)
    shown = await pair.a.get("/vms/web")
    del shown["unchecked"]  # It depends on whether the VM's record has reached this node yet.
    assert shown == {"id": web_on_b["id"], "state": "unknown", "promises": []}
