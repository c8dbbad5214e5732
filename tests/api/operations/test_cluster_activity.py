"""The events, alerts and audit records of all nodes, through the API and the command line."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from novacron.api.forwarded import ForwardedCalls
from novacron.api.operations import cluster_reader, response_models
from novacron.api.rest.router import Router
from novacron.api.websocket.streams import Streams
from novacron.cli.node import events as events_command
from novacron.monitoring.alerts.service import Alerting
from novacron.orchestration.nodes.calls import CALL
from novacron.security import Role
from novacron.security.audit import pages
from tests.api import vm_layer
from tests.api.calling import calling
from tests.api.nodes import Node, Pair
from tests.api.test_forwarded import call
from tests.api.vm_layer import parts
from tests.integration.commands import Done, run_here

ANSWERS = {
    "events": response_models.ClusterEvents,
    "alerts": response_models.ClusterAlerts,
    "audit": response_models.ClusterAudit,
}


async def read(node: Node, subject: str, /, **query: Any) -> Any:
    async with calling(node, Role.ADMIN) as client:
        response = await client.get(f"/api/v1/cluster/{subject}", params=query)
    assert response.status_code == 200, response.text
    ANSWERS[subject].model_validate_json(response.content)
    return response.json()


def names(page: Any) -> list[str]:
    return [f"{event['name']}@{event['node']}" for event in page["events"]]


def missing(page: Any) -> list[tuple[str, str]]:
    return [(node["name"], node["reason"]) for node in page["missing_nodes"]]


async def record(node: Node, target: str, action: str = "vm.start") -> None:
    await node.security.audit.append(
        action=action, actor="system", target=target, outcome="success"
    )


@pytest.fixture
def firing(monkeypatch: pytest.MonkeyPatch) -> None:
    view = Alerting.view
    alert = {"name": "Hot", "state": "firing", "severity": "warning", "since": 1.0, "labels": {}}
    alert |= {"summary": "too hot", "description": "", "runbook": ""}

    async def with_alert(self: Alerting) -> Any:
        return await view(self) | {"alerts": [alert], "problems": ["bad rule"]}

    monkeypatch.setattr(Alerting, "view", with_alert)


async def test_events_are_paged_through_any_node_and_over_an_outage(pair: Pair) -> None:
    for number in range(4):
        parts((pair.a, pair.b)[number % 2]).events.publish("vm", "id", f"vm{number}")
    page = await read(pair.a, "events", limit=3)
    assert (names(page), page["more"]) == (["vm0@a", "vm1@b", "vm2@a"], True)
    pair.link.broken = True
    parts(pair.a).events.publish("vm", "id", "vm4")
    page = await read(pair.a, "events", cursor=page["cursor"])
    assert (names(page), missing(page)) == (["vm4@a"], [("b", "unreachable")])
    pair.link.mend()
    page = await read(pair.b, "events", cursor=page["cursor"])
    assert (names(page), page["more"], page["lost"], missing(page)) == (["vm3@b"], False, [], [])
    assert names(await read(pair.a, "events", cursor=page["cursor"])) == []
    assert names(await read(pair.a, "events", node="B", name="VM1")) == ["vm1@b"]


@pytest.mark.parametrize("clock_step", [10_000, -10_000])
async def test_a_restart_is_reported_once_and_the_new_events_arrive(
    pair: Pair, clock_step: int
) -> None:
    page = await read(pair.a, "events")
    # As after a restart of b whose clock has been set meanwhile.
    feed = parts(pair.b).events
    feed._buffer.clear()
    feed._first = feed._next = feed.number + clock_step
    parts(pair.b).events.publish("vm", "id", "web")
    found, lost = [], []
    for _ in range(3):
        page = await read(pair.a, "events", cursor=page["cursor"])
        found, lost = found + names(page), lost + page["lost"]
    assert (found, lost) == (["web@b"], ["b"])


async def test_an_event_of_another_node_ends_the_wait(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_reader, "POLL_INTERVAL_SECONDS", 0.01)
    kinds = ["vm", "task"]

    def publish(*place: str) -> None:
        if place == (CALL.method, "answer") and kinds:
            parts(pair.b).events.publish(kinds.pop(), "id", "web")

    pair.link.passing = publish
    assert names(await read(pair.a, "events", wait=20, kind="vm")) == ["web@b"]


async def test_audit_pages_are_in_order_and_stable_while_the_logs_grow(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "MAX_SCANNED_RECORDS", 3)
    for number in range(9):
        await record(pair.a if number in (1, 2, 8) else pair.b, f"web{number}")
        await record(pair.b, "vm.start", action="other")
    found, query = [], {"action": "vm.", "search": "WEB", "limit": 2}
    while True:
        page = await read(pair.a, "audit", **query)
        found += [(one["target"], one["node"]) for one in page["records"]]
        if not page["more"]:
            break
        query["cursor"] = page["cursor"]
        await record(pair.b, "web-later")
    assert found == [(f"web{n}", "a" if n in (1, 2, 8) else "b") for n in reversed(range(9))]


async def test_the_audit_log_of_another_node_is_for_unrestricted_administrators(pair: Pair) -> None:
    for role in (Role.VIEWER, Role.OPERATOR):
        async with calling(pair.a, role) as client:
            assert (await client.get("/api/v1/cluster/audit")).status_code == 403
            assert (await client.get("/api/v1/cluster/alerts")).status_code == 200
        said = await call(pair, role, name="audit.list", request={})
        assert said["problem"]["status"] == 403
    narrowed = {"kind": "token", "name": "eve", "role": "admin", "resources": ["tenant:blue"]}
    said = await call(pair, "", name="audit.list", request={}, caller=narrowed)
    assert said["problem"]["status"] == 403


@pytest.mark.usefixtures("firing")
async def test_older_slow_and_unaskable_nodes_are_named(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = pair.b.api()._services
    released = [row for row in Router(services).operations if not row.gathered]
    ForwardedCalls(released, Streams(services), pair.b.security.audit, parts(pair.b).peers)
    for subject in ("alerts", "audit"):
        assert missing(await read(pair.a, subject)) == [("b", "older")]
    assert missing(await read(pair.a, "events")) == []

    async def hang(*_: object) -> Any:
        await trio.sleep_forever()

    with monkeypatch.context() as patch:
        patch.setattr(cluster_reader, "TIMEOUT_SECONDS", 0.05)
        parts(pair.b).peers.register_handler(CALL.method, hang)
        assert missing(await read(pair.a, "events", node="b")) == [("b", "unreachable")]

    pair.a.real[vm_layer.COMPONENT].available = False
    page = await read(pair.a, "alerts")
    assert [alert["name"] for alert in page["alerts"]] == ["Hot"]
    assert {reason for _, reason in missing(page)} == {"unreachable"}


@pytest.mark.parametrize(
    ("path", "status"),
    [("events?cursor=a", 422), ("audit?cursor=a.1-1", 422), ("alerts?node=nowhere", 404)],
)
async def test_a_wrong_cursor_or_node_is_refused(pair: Pair, path: str, status: int) -> None:
    async with calling(pair.a, Role.ADMIN) as client:
        assert (await client.get(f"/api/v1/cluster/{path}")).status_code == status


@pytest.mark.usefixtures("firing")
async def test_the_commands_show_each_rows_node_and_name_missing_nodes(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = tmp_path / "token"
    token.write_text(await pair.a.token(Role.ADMIN))
    parts(pair.b).events.publish("vm", "id", "web", state="running")
    for node, target in ((pair.b, "first"), (pair.a, "second"), (pair.b, "third")):
        await record(node, target)

    async def run(line: str) -> Done:
        at = ("--address", pair.a.view.addresses["rest"], "--token-file", str(token))
        return await trio.to_thread.run_sync(run_here, *line.split(), *at)

    async def rows(line: str) -> list[list[str]]:
        done = await run(line)
        assert (done.status, done.err) == (0, "")
        return [row.split() for row in done.out.splitlines()[1:] if row]

    [event] = await rows("events --cluster")
    assert (event[0], "web" in event) == ("b", True)
    assert await rows("events --cluster --node a") == await rows("events") == []
    assert [row[:2] for row in await rows("alerts --node b")][:2] == [
        ["Hot", "b"],
        ["b:", "bad"],
    ]
    shown = await rows("audit show --cluster --action vm.start --since 1h --last 2")
    assert [(row[0], row[-3]) for row in shown] == [("a", "second"), ("b", "third")]
    assert await rows("audit show --cluster --until 1h") == []
    assert "add --cluster" in (await run("audit show")).err

    pair.link.broken = True
    for line in (
        "events --cluster",
        "alerts --cluster",
        "audit show --cluster",
        "task",
        "trash",
    ):
        done = await run(line)
        assert re.search(r" b\b.*missing.*no answer", done.out + done.err), line

    def return_with_an_event() -> None:
        pair.link.mend()
        parts(pair.b).events.publish("vm", "id", "db")

    def interrupt() -> None:
        raise KeyboardInterrupt

    steps: list[Callable[[], None]] = [
        lambda: trio.from_thread.run_sync(parts(pair.a).events.publish, "vm", "id", "mail"),
        lambda: trio.from_thread.run_sync(return_with_an_event),
        interrupt,
    ]
    monkeypatch.setattr(events_command, "time", SimpleNamespace(sleep=lambda _: steps.pop(0)()))
    done = await run("events --cluster --follow --json")
    assert [json.loads(line)["name"] for line in done.out.splitlines()] == ["mail", "web", "db"]
    gone, back = done.err.splitlines()
    assert ("of b are missing" in gone, back) == (True, "b is reachable again")
