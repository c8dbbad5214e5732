"""The table of operations, called through the whole application."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from novacron.api.operations.response_models import EventList
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, StopVm
from novacron.security import Role
from tests.api import vm_layer
from tests.api.calling import Performed, calling, records
from tests.api.nodes import Node
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import SMALL_VM, Guest, HeldTask, Vm, done, parts
from tests.clocks import resume, slowed

TASK_ID = "c0ffee00-3c1d-4d5a-8a5e-6f2b7c8d9e0f"
ADMIN_ACTIONS = {
    *("cluster.shutdown", "cluster.test", "site.migrate"),
    *("node.address.set", "node.address.remove"),
    *("cluster.data_network.set", "cluster.data_network.remove", "cluster.cpu.set"),
}


def test_every_handler_takes_the_request_of_its_row_and_says_what_it_does() -> None:
    for row in OPERATIONS:
        assert row.handler.__annotations__["request"].rpartition(".")[2] == row.request, row.name
        assert row.handler.__doc__
        assert set(row.path_fields) <= set(row.request_record().model_fields)
    assert len({row.name for row in OPERATIONS}) == len(OPERATIONS)


async def test_only_an_admin_has_traces_read(node: Node) -> None:
    async with calling(node, Role.OPERATOR) as client:
        answer = await client.post("/api/v1/models/bandwidth/train", json={"traces": "traces"})
    assert answer.status_code == 403
    assert "admin role" in answer.text


async def test_viewers_look_and_operators_change(node: Node) -> None:
    """What each call answers is in test_every_operation.py."""
    async with calling(node, Role.VIEWER) as viewer, calling(node, Role.OPERATOR) as operator:
        for row in (row for row in OPERATIONS if row.orchestrated):
            allowed = row.method == "GET" and row.name not in ("vm.log", "vm.cloud_init")
            admin_only = row.action in ADMIN_ACTIONS
            for client, refused in ((viewer, not allowed), (operator, admin_only)):
                answer = await client.request(row.method, f"/api/v1{row.path}", content=b"[]")
                assert (answer.status_code == 403) == refused, row.name


async def test_fields_come_from_path_query_and_body_by_name(
    node: Node, performed: list[Performed], web: Vm
) -> None:
    body = SMALL_VM | {
        "name": "db",
        "publish": [{"host_port": 8080, "guest_port": 80}],
        "tags": ["k"],
    }
    performed.clear()
    async with calling(node, Role.OPERATOR) as client:
        who = (await client.get("/api/v1/whoami")).json()
        stop = await client.post("/api/v1/vms/web/stop", json={"force": True, "timeout": 5})
        tasks = [await done(node, stop)]
        assert (await client.patch("/api/v1/vms/web", json={"cpus": 2})).json()["cpus"] == 2
        delete = await client.delete("/api/v1/vms/web", params={"force": "true"})
        tasks += [
            await done(node, delete),
            await done(node, await client.post("/api/v1/vms", json=body)),
        ]
    assert [one.request for one in performed if one.operation.method != "GET"] == [
        StopVm(vm="web", force=True, timeout=5),
        EditVm(vm="web", cpus=2),
        DeleteVm(vm="web", force=True),
        CreateVm.model_validate(body),
    ]
    assert {task["caller"] for task in tasks} == {f"token:{who['name']}"}


FAULTS = [
    ({"memory_bytes": "2G"}, "body.memory_bytes", "of bytes: 2147483648"),
    ({"memory_bytes": "512 MiB"}, "body.memory_bytes", "of bytes: 536870912"),
    ({"memory_bytes": "much"}, "body.memory_bytes", "integer"),
    ({"memory_bytes": 1024}, "body.memory_bytes", "at least 33554432 bytes (32 MiB)"),
    ({"cpus": "2"}, "body.cpus", "integer"),
    ({"cpus": 1.5}, "body.cpus", "integer"),
    ({"cpus": 0}, "body.cpus", "at least 1"),
    ({"name": "-web"}, "body.name", "letter or digit"),
    ({"name": None}, "body.name", "string"),
    ({"memory": 1}, "body.memory", "did you mean memory_bytes?"),
    ({"autostrat": "last"}, "body.autostrat", "did you mean autostart?"),
    ({"colour": "red"}, "body.colour", "valid fields: cpus, cpu_model"),
    ({"restart": "maybe"}, "body.restart", "always, on-failure, no"),
    ({"start": "yes"}, "body.start", "true or false"),
    ({"ready": "soon"}, "body.ready", "started, agent, tcp:PORT"),
    ({"publish": [{"host_port": 1}]}, "body.publish.0.guest_port", "is missing: Guest port"),
    (
        {"publish": [{"host_port": 1, "guest": 1, "guest_port": 1}]},
        "body.publish.0.guest",
        "did you mean guest_port?",
    ),
    ({"ssh_keys": "key"}, "body.ssh_keys", "a list"),
]


async def test_a_fault_says_where_it_is_and_what_would_do(node: Node) -> None:
    async with calling(node, Role.OPERATOR) as client:
        for changes, where, says in FAULTS:
            refused = await client.post("/api/v1/vms", json={"name": "web"} | changes)
            assert refused.status_code == 422, changes
            [fault] = refused.json()["errors"]
            assert fault["where"] == where
            assert says in fault["message"]


async def test_all_faults_are_told_at_once(node: Node) -> None:
    async with calling(node, Role.OPERATOR) as client:
        refused = await client.post("/api/v1/vms", json={"cpus": 0, "memory_bytes": "1G", "x": 1})
    places = {fault["where"] for fault in refused.json()["errors"]}
    assert places == {"body.name", "body.cpus", "body.memory_bytes", "body.x"}


INVALID_REQUESTS = [
    ("GET", "/tasks?state=most", b"", "query.state"),
    ("GET", "/tasks?stat=all", b"", "query.stat"),
    ("GET", "/tasks?state=all&state=all", b"", "query.state"),
    ("GET", f"/tasks/{TASK_ID}?wait=100", b"", "query.wait"),
    ("GET", f"/tasks/{TASK_ID}?wait=nan", b"", "query.wait"),
    ("GET", "/vms/we%20b", b"", "path.vm"),
    ("GET", "/vms/web?vm=db", b"", "query.vm"),
    ("POST", "/vms/web/stop?force=true", b"", "query.force"),
    ("POST", "/vms/web/stop", b'{"vm": "db"}', "body.vm"),
    ("POST", "/vms/web/stop", b"force", "body"),
    ("POST", "/vms/web/stop", b"[]", "body"),
    ("POST", "/vms/web/stop", b'{"timeout": NaN}', "body"),
    ("POST", "/vms/web/stop", b"[" * 100_000, "body"),
    ("POST", "/vms", b'{"name": "\\ud800"}', "body"),
]


async def test_an_invalid_request_is_refused_with_the_place(node: Node) -> None:
    async with calling(node, Role.OPERATOR) as client:
        for method, path, body, where in INVALID_REQUESTS:
            refused = await client.request(method, f"/api/v1{path}", content=body)
            assert refused.status_code == 422, (path, body[:50], refused.text)
            assert [fault["where"] for fault in refused.json()["errors"]] == [where], path


async def test_a_node_without_orchestration_says_so(node: Node) -> None:
    node.real[vm_layer.COMPONENT].available = False
    async with calling(node, Role.OPERATOR) as client:
        refused = await client.get("/api/v1/vms")
        assert (refused.status_code, refused.json()["code"]) == (503, "api.not_here")
        assert "not running" in refused.json()["detail"]
    node.injected[vm_layer.COMPONENT] = None
    async with calling(node, Role.OPERATOR) as client:
        assert "without the orchestration" in (await client.get("/api/v1/vms")).json()["detail"]


async def test_a_change_is_on_record_before_and_after(node: Node, web: Vm, guest: Guest) -> None:
    async with calling(node, Role.OPERATOR) as client:
        await client.post("/api/v1/vms/web/exec", json={"command": ["id"]})
        assert (await client.post("/api/v1/vms/db/start")).status_code == 404
    told = [(r["action"], r["outcome"]) for r in records(node) if r["action"].startswith("vm.")]
    assert told[2:] == [
        ("vm.exec", "started"),
        ("vm.exec", "success"),
        ("vm.start", "started"),
        ("vm.start", "failure"),
    ]


async def test_a_call_may_take_as_long_as_its_request_says(
    node: Node, guest: Guest, web: Vm, steered_clock: MockClock
) -> None:
    guest.command_seconds = 0.3
    guest.on_command = lambda: resume(steered_clock)
    async with calling(node, Role.OPERATOR, request_timeout=0.2) as client:
        for timeout, status in ((30, 200), (0.01, 503)):
            body = {"command": ["sleep", "1"], "timeout": timeout}
            with slowed(steered_clock):
                answer = await client.post("/api/v1/vms/web/exec", json=body)
            assert answer.status_code == status, answer.text


async def test_a_task_and_the_events_can_be_waited_for(node: Node) -> None:
    held, feed, answers = await HeldTask.start(node), parts(node).events, []
    version = held.version

    async with calling(node, Role.VIEWER) as client, trio.open_nursery() as nursery:
        first = (await client.get("/api/v1/events")).json()

        async def wait(path: str) -> None:
            answers.append((await client.get(f"/api/v1{path}")).json())

        nursery.start_soon(wait, f"/tasks/{held.id}?version={version}&wait=20")
        nursery.start_soon(wait, f"/events?after={first['next']}&wait=20&kind=vm")
        await trio.sleep(0.1)
        assert answers == []
        feed.publish("image", "id", "debian-12")
        feed.publish("vm", "id", "web", state="running")
        await held.finish()
    task, events = sorted(answers, key=lambda answer: "events" in answer)
    assert (task["version"], task["state"]) == (version + 1, "done")
    [event] = events["events"]
    assert (event["name"], event["data"]) == ("web", {"state": "running"})
    EventList.model_validate(events)
