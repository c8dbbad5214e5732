"""Transfers over the REST interface: who may move which files, and what a request may say."""

from __future__ import annotations

import time
from typing import Any

import pytest

from novacron.dwcp import Dwcp
from novacron.dwcp.amst.transfers.options import TransferOptions
from novacron.dwcp.amst.transfers.transfers import Transfers
from novacron.errors import DwcpError, UnavailableError
from novacron.security import Role
from tests.api.calling import calling, records
from tests.api.nodes import Node
from tests.api.transfers import Sender, request


async def test_an_operator_moves_files_within_the_directories_for_transfers(sender: Sender) -> None:
    node, inside = sender.node, sender.inside
    sender.file("a")
    async with calling(node, Role.OPERATOR) as client:
        sent = await client.post("/api/v1/transfers", json=request(paths=[f"{inside}/a"]))
        fetched = await client.post(
            "/api/v1/transfers",
            json=request(direction="receive", paths=["b"], path=f"{inside}/new/"),
        )
    assert (sent.status_code, fetched.status_code) == (201, 201)
    assert sent.json()["state"] == "waiting"
    send, receive = sender.requests
    options = TransferOptions([f"{inside}/a"], "in/", recursive=False, tenant="default")
    assert send == ("send", "b", options, False)
    options = options._replace(paths=["b"], path=f"{inside}/new/")
    assert receive == ("receive", "b", options, False)


async def test_everything_a_request_says_reaches_the_transfer(sender: Sender) -> None:
    node, file, folder = sender.node, sender.file("a"), f"{sender.outside}/in/"
    said: dict[str, Any] = {
        "priority": "urgent",
        "limit_bps": 10_000_000,
        "tenant": "acme",
        "dedup": "always",
        "overwrite": True,
        "on_change": "restart",
        "recursive": True,
    }
    async with calling(node, Role.ADMIN) as client:
        for direction in ("send", "receive"):
            body = request(direction=direction, paths=[file], path=folder, **said)
            assert (await client.post("/api/v1/transfers", json=body)).status_code == 201
        before = time.time()
        body = request(**said, paths=[file], codec="zstd:-3", floor_bps=7, deadline_seconds=60.5)
        assert (await client.post("/api/v1/transfers", json=body)).status_code == 201
    send, receive, (_, _, coded, _) = sender.requests
    assert (coded.codec, coded.floor_bps) == ("zstd:-3", 7)
    assert before + 60.5 <= (coded.deadline_at or 0) <= time.time() + 60.5
    options = TransferOptions([file], folder, **said)
    assert send == ("send", "b", options, True)
    assert receive == ("receive", "b", options, True)


@pytest.mark.parametrize("direction", ["send", "receive"])
async def test_other_files_of_this_node_take_an_administrator(
    sender: Sender, direction: str
) -> None:
    node, inside, outside = sender.node, sender.inside, sender.outside
    for path in (f"{outside}/secret", f"{inside}/../x", f"{inside}/a\n", f"{inside}-other/x"):
        sender.file(path, 10)
        changes = {"paths": [path]} if direction == "send" else {"paths": ["x"], "path": path}
        body = request(direction=direction, **changes)
        async with calling(node, Role.OPERATOR) as client:
            refused = await client.post("/api/v1/transfers", json=body)
        assert refused.status_code == 403, path
        problem = refused.json()
        assert (problem["code"], problem["key"]) == ("api.forbidden", "dwcp.amst.directories")
        assert "admin" in problem["remedy"]
        assert sender.requests == []
        async with calling(node, Role.ADMIN) as client:
            started = await client.post("/api/v1/transfers", json=body)
        # The transport itself sends no file with a control character in its name.
        unsendable = direction == "send" and path.endswith("\n")
        assert started.status_code == (422 if unsendable else 201), started.text
        *_, anywhere = sender.requests.pop()
        assert anywhere
    # A directory above those for transfers is outside too.
    changes = {"paths": ["/"]} if direction == "send" else {"paths": ["x"], "path": "/"}
    async with calling(node, Role.OPERATOR) as client:
        body = request(direction=direction, node="nowhere", **changes)
        assert (await client.post("/api/v1/transfers", json=body)).status_code == 403


async def test_one_path_outside_refuses_the_whole_transfer(sender: Sender) -> None:
    body = request(paths=[sender.file("a"), outside := sender.file(sender.outside / "b")])
    async with calling(sender.node, Role.OPERATOR) as client:
        refused = await client.post("/api/v1/transfers", json=body)
    assert outside in refused.json()["detail"]
    assert sender.requests == []


FAULTS = [
    ({"direction": "sideways"}, "body.direction"),
    ({"node": ""}, "body.node"),
    ({"node": ...}, "body.node"),
    ({"paths": []}, "body.paths"),
    ({"paths": ["/a"] * 1001}, "body.paths"),
    ({"paths": ["a"]}, "body.paths.0"),
    ({"paths": ["/a", "/b\0"]}, "body.paths.1"),
    ({"paths": [7]}, "body.paths.0"),
    ({"path": ""}, "body.path"),
    ({"path": "é" * 2048}, "body.path"),
    ({"direction": "receive", "path": "relative"}, "body.path"),
    ({"priority": "now"}, "body.priority"),
    ({"limit_bps": -1}, "body.limit_bps"),
    ({"limit_bps": 2**63}, "body.limit_bps"),
    ({"limit_bps": "10"}, "body.limit_bps"),
    ({"limit_bps": True}, "body.limit_bps"),
    ({"deadline_seconds": 0}, "body.deadline_seconds"),
    ({"overwrite": 1}, "body.overwrite"),
    ({"on_change": "ignore"}, "body.on_change"),
    ({"codec": "gzip"}, "body.codec"),
    ({"codec": "zstd:20"}, "body.codec"),
    ({"codec": "off", "direction": "receive", "paths": ["a"], "path": "/b"}, "body.codec"),
    ({"tenant": "a b"}, "body.tenant"),
    ({"dedup": "maybe"}, "body.dedup"),
    ({"colour": "red"}, "body.colour"),
]


async def test_an_invalid_request_is_refused_with_the_place(node: Node) -> None:
    async with calling(node, Role.ADMIN) as client:
        for changes, where in FAULTS:
            refused = await client.post("/api/v1/transfers", json=request(**changes))
            assert refused.status_code == 422, changes
            assert where in [error["where"] for error in refused.json()["errors"]], changes
    assert (await node.get("/transfers"))["transfers"] == []


async def test_half_a_character_in_a_path_is_no_incident(node: Node) -> None:
    body = b'{"direction":"send","node":"n","paths":["/\\ud800"],"path":"x"}'
    async with calling(node, Role.ADMIN) as client:
        refused = await client.post("/api/v1/transfers", content=body)
    assert refused.status_code == 422


async def test_a_transfer_is_found_by_the_beginning_of_its_id(sender: Sender) -> None:
    id = await sender.moving("a")
    async with calling(sender.node, Role.VIEWER) as client:
        assert (await client.get(f"/api/v1/transfers/{id[:4]}")).json()["id"] == id
        unknown = await client.get(f"/api/v1/transfers/{id[::-1]}")
        assert unknown.json()["code"] == "dwcp.transfer_unknown"
        assert (await client.get(f"/api/v1/transfers/{id[:3]}")).status_code == 422


async def test_transfers_are_listed_by_whether_they_ended(sender: Sender) -> None:
    done, moving = await sender.done("a"), await sender.moving("b")
    async with calling(sender.node, Role.VIEWER) as client:
        for query, ids in (
            ("", [moving, done]),
            ("?state=all", [moving, done]),
            ("?state=active", [moving]),
            ("?state=ended", [done]),
        ):
            found = (await client.get(f"/api/v1/transfers{query}")).json()["transfers"]
            assert [transfer["id"] for transfer in found] == ids, query


async def test_every_change_is_audited_under_the_whole_id(sender: Sender) -> None:
    id = await sender.moving("a")
    path = f"/api/v1/transfers/{id[:4]}"
    async with calling(sender.node, Role.OPERATOR) as client:
        limited = await client.post(f"{path}/limit", json={"limit_bps": 5000})
        assert limited.json()["limit_bps"] == 5000
        refused = await client.post(f"{path}/limit", json={"limit_bps": None})
        assert refused.status_code == 422
        for action, states in (
            ("pause", ["paused"]),
            ("resume", ["waiting", "connecting", "moving"]),
            ("cancel", ["cancelled"]),
        ):
            answer = await client.post(f"{path}/{action}")
            assert (answer.status_code, answer.json()["id"]) == (200, id)
            assert answer.json()["state"] in states
    ended = [r for r in records(sender.node) if r["action"].startswith("transfer.")]
    assert [
        (r["action"], r["outcome"], r["target"]) for r in ended if r["outcome"] != "started"
    ] == [
        ("transfer.start", "success", id),
        ("transfer.limit", "success", id),
        ("transfer.limit", "failure", f"{path}/limit"),
        ("transfer.pause", "success", id),
        ("transfer.resume", "success", id),
        ("transfer.cancel", "success", id),
    ]


async def test_without_the_transport_the_node_says_so(node: Node) -> None:
    node.injected[Dwcp] = None
    async with calling(node, Role.ADMIN) as client:
        for path in ("dwcp", "transfers", "transfers/ab54"):
            refused = await client.get(f"/api/v1/{path}")
            assert refused.status_code == 503
            assert refused.json()["code"] == "api.not_here"
        assert (await client.post("/api/v1/transfers", json=request())).status_code == 503


async def test_an_error_of_the_transport_reaches_the_caller_whole(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    class BrokenError(DwcpError, UnavailableError):
        code = "dwcp.broken"

    async def start(*args: object, anywhere: bool) -> None:
        raise BrokenError("cannot send", why="no", remedy="mend it", key="dwcp.amst.port")

    monkeypatch.setattr(Transfers, "send", start)
    async with calling(node, Role.ADMIN) as client:
        answer = await client.post("/api/v1/transfers", json=request())
    assert answer.status_code == 503
    assert answer.json() | {"instance": ""} == {
        "type": "about:blank",
        "title": "Service Unavailable",
        "status": 503,
        "detail": "cannot send: no",
        "instance": "",
        "code": "dwcp.broken",
        "remedy": "mend it",
        "key": "dwcp.amst.port",
    }
