"""A VM that moves to another project leaves its backups in the former one."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from novacron.orchestration.backups.records import STATUS
from novacron.orchestration.component import Orchestration
from tests.api.nodes import Node
from tests.api.projects.teams import add_project, call, token
from tests.api.vm_layer import create_vm, done, ended
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import until

pytestmark = pytest.mark.slow

VAULT = {"target": "vault"}


@pytest.mark.parametrize(("project", "prefix"), [("shop", "shop_"), ("default", "")])
async def test_its_new_name_finds_them_only_for_those_who_may_use_both_projects(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, project: str, prefix: str
) -> None:
    isolate_restic(tmp_path, monkeypatch)
    vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    await call(node, "POST", "/backup-targets", {"name": "vault", **vault})
    for one in ("blog", "shop"):
        await add_project(one, node, allows=["user-network"])
    await create_vm(node, "blog_web")
    at = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    schedule = {"name": "blog_nightly", "at": at, "vms": ["blog_web"]}
    await call(node, "POST", "/backup-schedules", VAULT | schedule)
    backup = (await call(node, "POST", "/vms/blog_web/backups", VAULT))["result"]["backup"]
    await until(lambda: node.real[Orchestration].context.cluster.view(STATUS))

    name = f"{project}_web"
    ends, stays = (await call(node, "PATCH", "/vms/blog_web", {"name": name}))["notes"]
    assert ends == "blog_web loses its backups by schedule blog_nightly"
    assert stays.endswith("its backup in vault: its last backup belongs to another project")
    [listed] = (await node.get("/backup-schedules"))["schedules"]
    assert f"moved to project {project}" in listed["problems"][0]

    listing = f"/backup-targets/vault/backups?source={name}"
    assert (await node.get(listing))["backups"] == [backup]
    await call(node, "POST", "/backup-targets/vault/verify", {"source": name})
    request = {"source": name, "name": "copy"}
    copy = await call(node, "POST", "/backup-targets/vault/restore", request)
    assert copy["result"]["vm"]["name"] == f"{prefix}copy"
    async with node.client(await token(node, project)) as member:
        assert (await member.get(listing)).json()["backups"] == []
        for vm in ("web", "copy"):
            response = await member.post(f"/vms/{vm}/backups/restore", json=VAULT)
            error = (await ended(node, response.json()["task"]))["error"]
            assert (error["code"], "blog" in str(error)) == ("vm.not_found", False)
    async with node.client(await token(node, project, "blog")) as of_both:
        await done(node, await of_both.post(f"/vms/{name}/backups/restore", json=VAULT))
        response = await of_both.post(f"/vms/{project}_copy/backups/restore", json=VAULT)
        assert backup["id"][:8] in (await ended(node, response.json()["task"]))["error"]["remedy"]
