"""The audit log says what a call has meant, however it was typed."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.files.stored import new_id
from novacron.orchestration.availability.replication.replicas import CloneReplicaTask
from novacron.orchestration.storage.archive_imports import Import
from novacron.tasks.record import TaskArguments
from tests.api.calling import on_record, until
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import add_project, call, token, upload
from tests.api.vm_layer import create_vm, done, ended, parts
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository


def assert_facts(node: Node, action: str, **expected: Any) -> None:
    details = on_record(node, action)[-1]["details"]
    assert {key: details.get(key) for key in expected} == expected


async def assert_outcome(node: Node, action: str, **expected: Any) -> None:
    """Wait for the outcome of the only call of *action*, which is written after the response."""
    await until(node, action, "started", "success")
    assert_facts(node, action, **expected)


async def test_both_nodes_record_which_vm_a_member_has_deleted(pair: Pair) -> None:
    await add_project("shop", pair.a, pair.b)
    web = await create_vm(pair.b, "shop_web")
    async with pair.a.client(await token(pair.a, "shop")) as member:
        assert (await member.get(f"/vms/{web['id'][:8]}/export")).is_success
        assert (await member.post("/vms/web/pause")).status_code == 409
        task = await done(pair.a, await member.delete("/vms/web"))
    for node in (pair.a, pair.b):
        await assert_outcome(node, "vm.export", name="shop_web", id=web["id"])
        await assert_outcome(node, "vm.delete", name="shop_web", id=web["id"], task=task["id"])
        await until(node, "vm.pause", "started", "failure")
        assert_facts(node, "vm.pause", name="shop_web", id=web["id"])
    started, outcome = on_record(pair.a, "vm.delete")
    assert started["target"] == outcome["target"] == "/api/v1/vms/web"
    assert started["details"]["project"] == "shop"


async def test_a_relayed_import_that_fails_later_has_its_task_on_record(pair: Pair) -> None:
    async with pair.a.client() as client:
        response = await client.put("/nodes/b/vms/import?name=web", content=bytes(10240))
    task = await ended(pair.a, response.json()["task"])
    assert task["state"] == "failed"
    for node in (pair.a, pair.b):
        await assert_outcome(node, "vm.create", name="web", task=task["id"])
    await until(pair.b, "task.end", "failure")
    assert_facts(pair.b, "task.end", name="web", task=task["id"], state="failed")
    assert on_record(pair.b, "task.end")[0]["actor"] == on_record(pair.b, "vm.create")[0]["actor"]


@pytest.mark.parametrize(
    "arguments",
    [Import(id=new_id(), name="web", received={"pool": "local"}), CloneReplicaTask(id=new_id())],
    ids=lambda arguments: arguments.KIND,
)
async def test_a_cancel_is_recorded_for_a_task_that_an_earlier_release_stored_without_its_vm(
    node: Node, arguments: TaskArguments
) -> None:
    """In release ca96932b, these tasks held nothing."""

    async def run_until_cancelled(*_: object) -> None:
        await trio.sleep_forever()

    tasks = parts(node).tasks
    tasks.register(type(arguments), run_until_cancelled)
    task = await tasks.enqueue(arguments, "web")
    async with node.client() as client:
        assert (await client.post(f"/tasks/{task.id}/cancel")).is_success
    await assert_outcome(node, "task.cancel", task=task.id, id=None, new_id=None)


async def test_new_names_and_a_projects_settings_are_recorded(node: Node) -> None:
    for project in ("shop", "blog"):
        await add_project(project, node)
    await call(node, "PATCH", "/projects/Shop", {"vms": 3})
    await assert_outcome(node, "project.edit", name="shop", settings={"vms": 3})

    id = (await create_vm(node, "blog_legacy"))["id"]
    await assert_outcome(node, "vm.create", name="blog_legacy", id=id)
    await call(node, "PATCH", f"/vms/{id}", {"name": "shop_legacy", "description": "private"})
    await assert_outcome(
        node, "vm.edit", name="blog_legacy", new_name="shop_legacy", fields=["description", "name"]
    )
    assert "private" not in str(on_record(node, "vm.edit"))
    await call(node, "POST", f"/vms/{id}/clone", {"name": "db", "start": False})
    clone = await node.get("/vms/shop_db")
    await assert_outcome(node, "vm.clone", id=id, new_name="shop_db", new_id=clone["id"])

    await call(node, "DELETE", "/vms/shop_db?trash=true")
    [entry] = (await node.get("/trash"))["entries"]
    await call(node, "DELETE", f"/trash/{entry['id'][:8]}")
    await assert_outcome(node, "trash.purge", name="shop_db", id=clone["id"])

    await call(node, "DELETE", "/vms/shop_legacy?trash=true")
    [entry] = (await node.get("/trash"))["entries"]
    await call(node, "POST", f"/trash/{entry['id']}/restore", {"name": "web"})
    revived = await node.get("/vms/shop_web")
    await assert_outcome(node, "trash.restore", id=id, new_name="shop_web", new_id=revived["id"])

    image = await upload(node, "shop_golden")
    await call(node, "DELETE", f"/cluster/images/{image['id'][:8]}")
    await assert_outcome(node, "image.delete", name="shop_golden", id=image["id"])


@pytest.mark.parametrize(("old", "new"), [("web", "db01"), ("db", None), ("db01", None)])
async def test_a_restore_records_a_name_that_could_begin_an_id(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str | None
) -> None:
    isolate_restic(tmp_path, monkeypatch)
    vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    await call(node, "POST", "/backup-targets", {"name": "vault", **vault})
    await add_project("shop", node)
    await create_vm(node, old)
    await call(node, "POST", f"/vms/{old}/backups", {"target": "vault"})
    await call(node, "DELETE", f"/vms/{old}")
    await call(node, "POST", "/backup-targets/vault/restore", {"source": old, "name": new})
    await assert_outcome(node, "backup.restore", name=new or old, backup=old)
