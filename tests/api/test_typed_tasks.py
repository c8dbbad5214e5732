"""Tasks as clients get them: with a resource and a typed result, from nodes of any release."""

from __future__ import annotations

from typing import Any

import pytest

from novacron.api.grpc.messages import POOL, decode, encode
from novacron.api.operations import response_models
from novacron.api.shaping import WITH_TASKS
from novacron.api.typed_tasks import with_typed_tasks
from novacron.tasks.events import Event
from novacron.tasks.record import Task
from tests.api.grpc.client import connected
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import add_project, token, upload
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import SMALL_VM, done, parts


def test_every_response_with_a_task_or_an_event_is_completed() -> None:
    def has_tasks(model: Any) -> bool:
        if issubclass(type(model), type) and hasattr(model, "model_fields"):
            inner = (field.annotation for field in model.model_fields.values())
            return model is response_models.TaskResource or any(map(has_tasks, inner))
        return any(map(has_tasks, getattr(model, "__args__", ())))

    assert {row.answer for row in OPERATIONS if has_tasks(row.answer_record())} == WITH_TASKS


@pytest.mark.parametrize(("node", "kind"), [("b", "vm_create"), ("a", "vm_fetch")])
async def test_a_creation_names_its_vm_before_it_exists(pair: Pair, node: str, kind: str) -> None:
    await upload(pair.b, "base")
    async with pair.a.client() as client:
        body = SMALL_VM | {"name": "web", "image": "base"}
        accepted = await client.post(f"/nodes/{node}/vms", json=body)
        task = await done(pair.a, accepted)
    begun, id = accepted.json()["task"], (await pair.a.get("/vms/web"))["id"]
    resource = {"kind": "vm", "id": id, "name": "web"}
    assert (begun["resource"], begun["created"], begun["typed_result"]) == (resource, [], None)
    assert (task["resource"], task["created"]) == (resource, [resource])
    assert task["typed_result"] == {kind: task["result"]}
    events = (await pair.a.get(f"/cluster/events?kind=task&name={task['id']}"))["events"]
    assert events
    assert all(event["resource"] == resource for event in events)


async def test_the_tasks_of_a_node_that_states_no_resource_are_typed(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    for record in (Task, Event):

        def as_released(*arguments: Any, view: Any = record.view) -> Any:
            later = ("resource", "node", "title", "started_by", "steps", "task")
            return {key: one for key, one in view(*arguments).items() if key not in later}

        monkeypatch.setattr(record, "view", as_released)
    async with pair.a.client() as client:
        accepted = await client.post("/nodes/b/vms", json=SMALL_VM | {"name": "web"})
        task = await done(pair.a, accepted)
    assert accepted.json()["task"]["resource"] == {"kind": "vm", "id": None, "name": "web"}
    id = task["result"]["vm"]["id"]
    assert task["resource"] == {"kind": "vm", "id": id, "name": "web"}
    assert task["typed_result"]["vm_create"]["vm"]["id"] == id
    listed = await pair.a.get(f"/cluster/tasks?resource={id}")
    response_models.ClusterTasks.model_validate(listed)
    assert listed["elsewhere"] == [task]
    assert (task["title"], task["node"], task["steps"]) == ("Creating web", "b", [])
    events = (await pair.a.get("/cluster/events?kind=task"))["events"]
    assert {event["resource"]["name"] for event in events} == {"web"}
    assert events[-1]["task"] == {"title": "Creating web", "outcome": None, "routine": False}


async def test_grpc_has_typed_results_and_a_member_sees_no_process_in_them(node: Node) -> None:
    await add_project("shop", node)
    async with node.client(await token(node, "shop")) as member:
        task = await done(node, await member.post("/vms", json=SMALL_VM | {"name": "web"}))
        parts(node).tasks.matching(task["id"])[0].result["vm"]["pid"] = 4711  # As if it had run.
        for path in ("/tasks", "/cluster/tasks?limit=1", f"/tasks/{task['id']}"):
            text = (await member.get(path)).text
            assert (text.count('"pid":null'), text.count('"pid":4711')) == (2, 0)
    async with connected(node) as client:
        message = await client.call("TaskRead", task=task["id"])
    assert message.typed_result.vm_create.vm.pid == 4711
    assert message.resource.id == message.created[0].id == message.result["vm"]["id"]
    assert [field.name for field, _ in message.typed_result.ListFields()] == ["vm_create"]


@pytest.mark.parametrize("odd", [{"id": 7}, {"pages": {"zero": None}}, {"promise": "kept"}])
def test_a_result_of_another_shape_costs_grpc_only_its_typed_result(odd: dict[str, Any]) -> None:
    results = [odd, {"id": "1", "warning": "a\udcff"}]
    tasks = [Task(kind="vm.migrate", state="done", result=one).view() for one in results]
    message = POOL.FindMessageTypeByName("novacron.v1.TaskList")
    first, second = decode(message, encode(message, with_typed_tasks({"tasks": tasks})))["tasks"]
    assert (first["result"], first.get("typed_result")) == (odd, None)
    assert second["typed_result"] == {"vm_migrate": {"id": "1", "warning": "a?"}}


async def test_a_forwarded_task_names_its_person_and_node_in_every_interface(pair: Pair) -> None:
    async with pair.a.client() as client:
        body, olga = SMALL_VM | {"name": "web"}, {"Novacron-User": "root (sudo by olga)"}
        task = await done(pair.a, await client.post("/nodes/b/vms", json=body, headers=olga))
    assert (task["title"], task["node"], task["outcome"]) == ("Creating web", "b", "done")
    assert task["started_by"].startswith('root (sudo by olga) with token "')
    assert task["steps"]
    assert (await pair.b.get("/tasks"))["tasks"] == [task]
    async with connected(pair.a) as grpc:
        message = await grpc.call("TaskRead", task=task["id"])
    assert (message.title, message.started_by) == (task["title"], task["started_by"])
    assert [step.text for step in message.steps] == [step["text"] for step in task["steps"]]
    records = (await pair.b.get("/audit?search=vm.create"))["records"]
    assert {one["details"]["user"] for one in records} == {"root (sudo by olga)"}
    events = (await pair.a.get("/cluster/events?kind=task"))["events"]
    assert [one["task"]["outcome"] for one in events] == ["waiting", "running", "done"]
