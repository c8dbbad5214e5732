"""A program follows a task through any node, wherever the task runs."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from novacron.orchestration.nodes import forwarder, restarts
from novacron.orchestration.nodes.calls import CALL
from novacron.security import Role
from novacron.tasks.events import MAX_EVENTS, Events
from tests.api.calling import calling
from tests.api.grpc.client import connected, waited
from tests.api.stand_ins import TASK_ID
from tests.api.test_component import serving
from tests.api.test_forwarded import Pair, pair  # noqa: F401
from tests.api.websocket.test_feed import take
from tests.api.websocket.test_streams import opened

TASK = f"/api/v1/tasks/{TASK_ID}"
ITS_EVENTS = f"/events?kind=task&name={TASK_ID}"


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


async def test_a_task_is_not_called_unknown_while_its_node_cannot_be_asked(pair: Pair) -> None:  # noqa: F811
    async with calling(pair.a, Role.OPERATOR) as client:
        pair.board.broken = True
        for method, path in (
            ("GET", TASK),
            ("POST", f"{TASK}/cancel"),
            ("GET", f"/api/v1{ITS_EVENTS}"),
        ):
            refused = await client.request(method, path)
            assert (refused.status_code, refused.json()["code"]) == (503, "vm.unresponsive")
        assert (await client.get("/api/v1/tasks/abcd")).status_code == 404
        pair.board.mend()
        pair.there.available = False
        assert (await client.get(TASK)).status_code == 503
        pair.there.available = True
        assert (await client.get(TASK.replace("c0ffee", "000000"))).status_code == 404
        assert (await client.post(f"{TASK}/cancel")).json()["state"] == "cancelled"


async def test_the_feed_follows_a_task_of_another_node_and_resumes_on_any(pair: Pair) -> None:  # noqa: F811
    position = pair.here.events.number - 1
    async with serving(pair.a.api()), opened(pair.a, f"{ITS_EVENTS}&after={position}") as stream:
        [first] = await take(stream)
        pair.there.tasks.advance()
        [second] = await take(stream)
    assert (first["subject"], first["name"]) == (TASK_ID, "web")
    assert states([first, second]) == ["running", "running"]
    pair.there.tasks.advance("done")
    # As after a restart: a does not know where the task is, and b's feed has no event of it.
    pair.here.forwarder._tasks.clear()
    for node, after in ((pair.a, second["number"]), (pair.b, second["number"]), (pair.b, 0)):
        async with serving(node.api()), opened(node, f"{ITS_EVENTS}&after={after}") as stream:
            assert states(await take(stream)) == ["done"]


async def test_the_feed_outlasts_a_restart_of_the_tasks_node(
    pair: Pair,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(restarts, "RETRY_SECONDS", 0.01)
    async with serving(pair.a.api()), opened(pair.a, ITS_EVENTS) as stream:
        assert states(await take(stream)) == ["running"]
        pair.board.cut = (CALL.method, "answer")
        pair.there.tasks.advance("done")
        await pair.board.broke.wait()
        pair.board.mend()
        assert states(await take(stream)) == ["done"]


async def test_long_polls_and_grpc_follow_a_task_of_another_node(pair: Pair) -> None:  # noqa: F811
    async with connected(pair.a) as client:
        watch = await client.call("EventWatch", kind="task", name=TASK_ID)
        first = await waited(next, watch)
        pair.there.tasks.advance("done")
        last = await waited(next, watch)
        watch.cancel()
    assert [page.events[0].data["state"] for page in (first, last)] == ["running", "done"]
    async with calling(pair.a, Role.VIEWER) as http:
        for path, expected in (
            (f"{ITS_EVENTS}&after={first.next}&wait=20", ["done"]),
            (f"{ITS_EVENTS}&after={last.next}&wait=0.01", []),
            # These read the nodes' own feeds, whose numbers their callers hold.
            (f"/nodes/b{ITS_EVENTS}&after=0", []),
            (f"/cluster{ITS_EVENTS}", []),
        ):
            page = (await http.get(f"/api/v1{path}")).json()
            assert (states(page["events"]), bool(page["lost"])) == (expected, False), path


async def test_followers_leave_room_to_cancel_their_task(
    pair: Pair,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(forwarder, "MAX_CALLS", 2)
    monkeypatch.setattr(forwarder, "MAX_LONG_POLLS", 1)
    monkeypatch.setattr(forwarder, "POLL_INTERVAL_SECONDS", 0.0)
    async with calling(pair.a, Role.OPERATOR) as client, trio.open_nursery() as nursery:
        await client.get(TASK)
        nursery.start_soon(client.get, f"{TASK}?version=1&wait=20")
        while not pair.there.tasks.changed.statistics().tasks_waiting:
            await trio.sleep(0.01)
        assert (await client.get(f"{TASK}?version=1&wait=20")).json()["state"] == "running"
        assert pair.there.tasks.changed.statistics().tasks_waiting == 1
        assert (await client.post(f"{TASK}/cancel")).json()["state"] == "cancelled"


async def test_a_header_names_the_node_as_the_path_does(pair: Pair) -> None:  # noqa: F811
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
        await client.post("/api/v1/vms", json={"name": "db"}, headers={"Novacron-Node": "b"})
    assert pair.there.scheduler.vms_named == [True]
    assert pair.on_record(pair.a, "vm.create")[0]["target"] == "/api/v1/nodes/b/vms"
