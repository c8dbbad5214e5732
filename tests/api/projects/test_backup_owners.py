"""Backups belong to the project that made them, and not to a later one of its name."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.api.nodes import Node
from tests.api.projects.teams import Json, add_project, call, novacron, token
from tests.api.projects.test_member_backups import operator_token
from tests.api.projects.test_namesakes import delete_project
from tests.api.vm_layer import create_vm, done, ended
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository

pytestmark = pytest.mark.slow

VAULT, TARGET = {"target": "vault"}, "/backup-targets/vault"
ALLOWS = ["user-network", "delete-backups"]


@pytest.fixture
async def backup(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Json:
    """A backup of lab_payroll."""
    isolate_restic(tmp_path, monkeypatch)
    vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    await call(node, "POST", "/backup-targets", {"name": "vault", **vault})
    await add_project("lab", node, allows=ALLOWS)
    await create_vm(node, "lab_payroll")
    return (await call(node, "POST", "/vms/lab_payroll/backups", VAULT))["result"]["backup"]


async def owners(node: Node) -> list[tuple[str, str | None]]:
    return [(one["vm"], one["project"]) for one in (await node.get(f"{TARGET}/backups"))["backups"]]


async def test_a_later_project_reaches_them_through_no_door(node: Node, backup: Json) -> None:
    await call(node, "PATCH", "/vms/lab_payroll", {"name": "default_payroll"})
    await call(node, "POST", "/projects/lab/rename", {"name": "store"})
    assert await owners(node) == [("store_payroll", "store")]
    await call(node, "DELETE", "/projects/store")
    await add_project("lab", node, allows=ALLOWS)
    # Not even with the very VM.
    await call(node, "PATCH", "/vms/payroll", {"name": "lab_payroll"})
    assert await owners(node) == [("lab_payroll", None)]
    path = f"{TARGET}/backups/{backup['id']}"
    async with node.client(await token(node, "lab")) as member:
        for listing in (f"{TARGET}/backups", f"{TARGET}/backups?source=payroll"):
            assert (await member.get(listing)).json()["backups"] == []
        assert backup["id"] not in (await member.get("/backup-status?source=payroll")).text
        for method in ("GET", "DELETE"):
            assert (await member.request(method, path)).status_code == 404
        for source in ("payroll", backup["id"]):
            for door, more in (
                (f"{TARGET}/restore", {"name": "copy"}),
                (f"{TARGET}/verify", {}),
                ("/vms/payroll/backups/restore", VAULT),
            ):
                response = await member.post(door, json={"source": source, **more})
                error = (await ended(node, response.json()["task"]))["error"]
                assert error["what"].startswith("backup target vault has no backup of"), door
        gift = {"source": backup["id"], "to": "lab"}
        assert (await member.post(f"{TARGET}/give", json=gift)).status_code == 403
    async with node.client(await operator_token(node)) as operator:
        assert "belongs to no project" in (await operator.delete(path)).text


async def test_an_administrator_gives_them_to_a_project(node: Node, backup: Json) -> None:
    await call(node, "DELETE", "/vms/lab_payroll")
    await delete_project("lab", node)
    for project in ("lab", "finance"):
        await add_project(project, node, allows=ALLOWS)
    result = (await call(node, "POST", f"{TARGET}/restore-all", {}))["result"]
    assert (result["restored"], "earlier project" in result["warning"]) == ([], True)
    async with node.client() as admin:
        for status, request in (
            (422, {"to": "lab"}),
            (404, {"to": "typo", "made_in": "lab"}),
            (404, {"to": "lab", "source": "lab_typo"}),
        ):
            assert (await admin.post(f"{TARGET}/give", json=request)).status_code == status
    given = await novacron(node, "backup", "give", "lab_payroll", "--to-project", "finance")
    assert given == {"project": "finance", "backups": 1, "vms": ["finance_payroll"]}
    async with node.client(await token(node, "finance")) as member:
        for name in ("copy", None):
            request = {"source": "payroll", "name": name}
            task = await done(node, await member.post(f"{TARGET}/restore", json=request))
            assert task["result"]["vm"]["name"] == f"finance_{name or 'payroll'}"
        await done(node, await member.delete(f"{TARGET}/backups/{backup['id']}?prune=false"))


async def test_restore_all_gives_them_to_the_project_that_it_creates(
    node: Node, backup: Json
) -> None:
    await call(node, "DELETE", "/vms/lab_payroll")
    await delete_project("lab", node)
    await call(node, "POST", f"{TARGET}/restore-all", {"dry_run": True})
    assert await owners(node) == [("lab_payroll", None)]
    result = (await call(node, "POST", f"{TARGET}/restore-all", {}))["result"]
    assert result["restored"] == ["lab_payroll"]
    assert await owners(node) == [("lab_payroll", "lab")]


async def test_restore_all_gives_a_later_project_none_although_it_has_had_the_vm(
    node: Node, backup: Json
) -> None:
    await call(node, "PATCH", "/vms/lab_payroll", {"name": "default_payroll"})
    await call(node, "DELETE", "/projects/lab")
    await add_project("lab", node, allows=ALLOWS)
    await call(node, "PATCH", "/vms/payroll", {"name": "lab_payroll"})
    # This backup's outline shows payroll in the later project.
    await create_vm(node, "web")
    await call(node, "POST", "/vms/web/backups", VAULT)
    await call(node, "DELETE", "/vms/lab_payroll")
    result = (await call(node, "POST", f"{TARGET}/restore-all", {}))["result"]
    assert result["restored"] == ["lab_payroll"]
    assert await owners(node) == [("lab_payroll", None), ("web", "default")]
