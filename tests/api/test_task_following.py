"""A program follows a task through any node, wherever the task runs."""

from __future__ import annotations

import uuid
from typing import Any

import pytest
import trio
import trio.testing

from novacron.orchestration.nodes import forwarder, restarts
from novacron.orchestration.nodes.calls import CALL
from novacron.security import Role
from novacron.tasks.events import MAX_EVENTS, Events
from tests.api import vm_layer
from tests.api.calling import calling, on_record
from tests.api.grpc.client import connected, waited
from tests.api.nodes import Pair
from tests.api.vm_layer import SMALL_VM, HeldTask, Vm, done, features, parts
from tests.api.websocket.test_feed import take
from tests.api.websocket.test_streams import opened


@pytest.fixture
async def task(pair: Pair) -> HeldTask:
    """A running task of node b."""
    return await HeldTask.start(pair.b)


def events_of(task: HeldTask) -> str:
    return f"/events?kind=task&name={task.id}"


def states(events: list[Any]) -> list[str]:
    return [event["data"]["state"] for event in events]


async def test_events_from_zero_are_lost_only_once_one_was_dropped() -> None:
    events = Events()
    for count in (0, MAX_EVENTS, 1):
        for _ in range(count):
            events.publish("vm", "1", "web")
        assert (await events.read(0))["lost"] is (count == 1)


async def test_a_reader_from_before_a_restart_does_not_wait_to_hear_of_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    events = Events()
    with trio.fail_after(10):
        assert (await events.read(events.number - 1000, wait=20))["lost"]


async def test_a_task_is_not_called_unknown_while_its_node_cannot_be_asked(
    pair: Pair, task: HeldTask
) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        pair.link.broken = True
        for method, path in (
            ("GET", f"/api/v1/tasks/{task.id}"),
            ("POST", f"/api/v1/tasks/{task.id}/cancel"),
            ("GET", f"/api/v1{events_of(task)}"),
        ):
            refused = await client.request(method, path)
            assert (refused.status_code, refused.json()["code"]) == (503, "vm.unresponsive")
        assert (await client.get("/api/v1/tasks/abcd")).status_code == 404
        pair.link.mend()
        pair.b.real[vm_layer.COMPONENT].available = False
        assert (await client.get(f"/api/v1/tasks/{task.id}")).status_code == 503
        pair.b.real[vm_layer.COMPONENT].available = True
        assert (await client.get(f"/api/v1/tasks/{uuid.uuid4()}")).status_code == 404
        assert (await client.post(f"/api/v1/tasks/{task.id}/cancel")).json()["state"] == "cancelled"


async def test_the_feed_follows_a_task_of_another_node_and_resumes_on_any(
    pair: Pair, task: HeldTask
) -> None:
    position = parts(pair.a).events.number - 1
    async with opened(pair.a, f"{events_of(task)}&after={position}") as stream:
        [first] = await take(stream)
        task.advance()
        [second] = await take(stream)
    assert (first["subject"], first["name"]) == (task.id, "web")
    assert states([first, second]) == ["running", "running"]
    await task.finish()
    # As after a restart: a does not know where the task is, and b's feed has no event of it.
    parts(pair.b).events._buffer.clear()
    (await features(pair.a)).forwarder._tasks.clear()
    for node, after in ((pair.a, second["number"]), (pair.b, second["number"]), (pair.b, 0)):
        async with opened(node, f"{events_of(task)}&after={after}") as stream:
            assert states(await take(stream)) == ["done"]


async def test_the_feed_outlasts_a_restart_of_the_tasks_node(
    pair: Pair,
    task: HeldTask,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(restarts, "RETRY_SECONDS", 0.01)
    async with opened(pair.a, events_of(task)) as stream:
        assert states(await take(stream)) == ["running"]
        pair.link.cut = (CALL.method, "answer")
        await task.finish()
        await pair.link.broke.wait()
        pair.link.mend()
        assert states(await take(stream)) == ["done"]


async def test_long_polls_and_grpc_follow_a_task_of_another_node(
    pair: Pair, task: HeldTask
) -> None:
    async with connected(pair.a) as client:
        watch = await client.call("EventWatch", kind="task", name=task.id)
        first = await waited(next, watch)
        await task.finish()
        last = await waited(next, watch)
        watch.cancel()
    assert [page.events[0].data["state"] for page in (first, last)] == ["running", "done"]
    async with calling(pair.a, Role.VIEWER) as http:
        for path, expected in (
            (f"{events_of(task)}&after={first.next}&wait=20", ["done"]),
            (f"{events_of(task)}&after={last.next}&wait=0.01", []),
            # These read the nodes' own feeds, whose numbers their callers hold.
            (f"/nodes/b{events_of(task)}&after=0", ["waiting", "running", "done"]),
            (f"/cluster{events_of(task)}", ["waiting", "running", "done"]),
        ):
            page = (await http.get(f"/api/v1{path}")).json()
            assert (states(page["events"]), bool(page["lost"])) == (expected, False), path


async def test_followers_leave_room_to_cancel_their_task(
    pair: Pair,
    task: HeldTask,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(forwarder, "MAX_CALLS", 2)
    monkeypatch.setattr(forwarder, "MAX_LONG_POLLS", 1)
    monkeypatch.setattr(forwarder, "POLL_INTERVAL_SECONDS", 0.0)
    async with calling(pair.a, Role.OPERATOR) as client, trio.open_nursery() as nursery:
        await client.get(f"/api/v1/tasks/{task.id}")
        nursery.start_soon(client.get, f"/api/v1/tasks/{task.id}?version={task.version}&wait=20")
        while not task.waiters:
            await trio.sleep(0.01)
        assert (await client.get(f"/api/v1/tasks/{task.id}?version={task.version}&wait=20")).json()[
            "state"
        ] == "running"
        assert task.waiters == 1
        assert (await client.post(f"/api/v1/tasks/{task.id}/cancel")).json()["state"] == "cancelled"


async def test_a_header_names_the_node_as_the_path_does(pair: Pair, web_on_b: Vm) -> None:
    async with calling(pair.a, Role.OPERATOR) as client:
        for node, path, status in (
            ("B", "/nodes/b/vms", 200),
            ("a", "/vms/web", 404),
            ("nowhere", "/vms", 404),
            ("b", "/whoami", 404),
            ("a", "/nodes/b/vms", 422),
            ("b/vms", "/web", 422),
        ):
            found = await client.get(f"/api/v1{path}", headers={"Novacron-Node": node})
            assert found.status_code == status, (node, path)
        body = SMALL_VM | {"name": "db"}
        await done(
            pair.a, await client.post("/api/v1/vms", json=body, headers={"Novacron-Node": "b"})
        )
    assert (await pair.a.get("/vms/db"))["node"] == "b"
    assert on_record(pair.a, "vm.create")[0]["target"] == "/api/v1/nodes/b/vms"
