"""What members may do with schedules and backups, and what stays the administrators'."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from novacron.cli.projects import HOST_ACCESS
from novacron.orchestration.backups.creation import BackupTask
from tests.api.nodes import Node
from tests.api.projects.teams import add_project, assert_like_nonexistent, call, novacron, token
from tests.api.vm_layer import create_vm, done, parts
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository

pytestmark = pytest.mark.slow

SCHEDULES = "/backup-schedules"


def schedule(name: str, **more: object) -> dict[str, object]:
    at = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    return {"name": name, "target": "vault", "at": at, "all": "vms" not in more, **more}


async def operator_token(node: Node) -> str:
    return (await call(node, "POST", "/tokens", {"name": "all", "role": "operator"}))["secret"]


@pytest.fixture
async def vault(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    isolate_restic(tmp_path, monkeypatch)
    target = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    await call(node, "POST", "/backup-targets", {"name": "vault", **target})
    for project in ("shop", "blog"):
        await add_project(project, node, allows=HOST_ACCESS)
    for name in ("web", "shop_web", "blog_secret"):
        await create_vm(node, name)


async def test_members_get_the_ids_of_only_their_own_vms(node: Node, vault: None) -> None:
    saved = await call(node, "POST", SCHEDULES, schedule("both", vms=["shop_web", "blog_secret"]))
    ids = {name: (await node.get(f"/vms/{name}"))["id"] for name in saved["vms"]}
    assert saved["vms_by_id"] == {id: name for name, id in ids.items()}
    async with node.client(await token(node, "shop")) as member:
        [shown] = (await member.get(SCHEDULES)).json()["schedules"]
    assert shown["vms_by_id"] == {ids["shop_web"]: "shop_web"}


async def test_members_change_only_their_own_schedules(node: Node, vault: None) -> None:
    async def stored() -> dict[str, tuple[bool, bool]]:
        found = (await node.get(SCHEDULES))["schedules"]
        return {one["name"]: (one["by_members"], one["paused"]) for one in found}

    for body in (schedule("all"), schedule("shop_fixed"), schedule("hush", vms=["blog_secret"])):
        await call(node, "POST", SCHEDULES, body)
    before = await stored()
    async with node.client(await token(node, "shop", role="viewer")) as viewer:
        assert (await viewer.post(SCHEDULES, json=schedule("own"))).status_code == 403
    for project, names in (("shop", ("fixed", "all")), ("default", ("all",))):
        async with node.client(await token(node, project)) as member:
            assert (await member.post(SCHEDULES, json=schedule(names[0]))).status_code == 403
            for name in names:
                for response in (
                    await member.post(f"{SCHEDULES}/{name}/pause", json={}),
                    await member.delete(f"{SCHEDULES}/{name}?by_members=false"),
                ):
                    assert response.status_code == 403
                    assert "a schedule of the administrators" in response.text
            await assert_like_nonexistent(member, "DELETE", f"{SCHEDULES}/REF", None, "hush", "zzz")
            assert await stored() == before

            # The name of a schedule that they cannot see is free.
            saved = (await member.post(SCHEDULES, json=schedule("Hush", keep_last=1))).json()
            assert (saved["name"], saved["may_delete"]) == (f"{project}_hush", False)
            assert (await member.post(f"{SCHEDULES}/hush/pause", json={})).json()["paused"]
            listing = await member.get(SCHEDULES)
            assert "keeps all backups" in listing.text
            assert "secret" not in listing.text
            [vm] = (await member.get("/backup-status")).json()["vms"]
            assert ("all" in vm["schedules"], vm["paused_schedules"]) == (True, [saved["name"]])
            before[saved["name"]] = True, True
    assert await stored() == before
    [foreign] = (await node.get("/backup-status?source=blog_secret"))["vms"]
    assert (foreign["schedules"], foreign["paused_schedules"]) == (["all", "hush"], [])

    async with node.client(await operator_token(node)) as operator:
        assert (await operator.delete(f"{SCHEDULES}/all")).status_code == 403
        assert (await operator.post(SCHEDULES, json=schedule("blog_own"))).json()["by_members"]

    await call(node, "POST", SCHEDULES, schedule("shop_hush"))
    await call(node, "POST", SCHEDULES, schedule("hush"))
    await novacron(node, "backup", "schedule", "resume", "hush", "--by-members")
    taken = {"shop_hush": (False, False), "default_hush": (True, False), "blog_own": (True, False)}
    assert await stored() == before | taken
    # The name in the list must not lead to the administrators' schedule.
    command = "backup", "schedule"
    await novacron(node, *command, "default_hush", "--all", "--at", str(schedule("")["at"]))
    await novacron(node, *command, "pause", "Default_hush")
    assert await stored() == before | taken | {"default_hush": (True, True)}
    [shown] = (await novacron(node, *command, "default_hush"))["schedules"]
    assert (shown["name"], shown["keep_last"]) == ("default_hush", 0)
    gone = await novacron(node, *command, "default_hush", "--delete")
    [loss] = gone.pop("plan")["effects"]
    assert loss["text"] == "web loses its backups by schedule default_hush"
    assert gone == {"deleted": "default_hush"}
    await call(node, "DELETE", f"{SCHEDULES}/shop_hush")
    assert (await stored()).keys() == {"all", "hush", "shop_fixed", "blog_own"}


@pytest.mark.parametrize(("project", "name"), [("shop", "shop_web"), ("default", "web")])
async def test_deleting_a_backup_needs_the_permission_by_name(
    node: Node, vault: None, project: str, name: str
) -> None:
    async def back_up(vm: str, **more: object) -> str:
        arguments = BackupTask(vm=(await node.get(f"/vms/{vm}"))["id"], target="vault", **more)
        tasks = parts(node).tasks
        task = await tasks.wait_ended((await tasks.enqueue(arguments, vm)).id)
        return task.result["backup"]["id"]

    by_hand, foreign = await back_up(name), await back_up("blog_secret")
    fixed = await back_up(name, schedule="nightly")
    own = await back_up(name, schedule=f"{project}_own", by_members=True)
    path = "/backup-targets/vault/backups"
    secrets = await token(node, project), await operator_token(node)
    async with node.client(secrets[0]) as member, node.client(secrets[1]) as other:
        for client in (member, other):
            response = await client.delete(f"{path}/{by_hand}")
            assert response.status_code == 403
            assert f"project {project} does not allow" in response.text
        for one in (project, "blog"):
            await call(node, "PATCH", f"/projects/{one}", {"allows": ["delete-backups"]})
        await assert_like_nonexistent(member, "DELETE", f"{path}/REF", None, foreign, "f" * 16)
        for client in (member, other):
            assert "schedule of the administrators" in (await client.delete(f"{path}/{fixed}")).text
        for id in (by_hand[:8], own):
            task = await done(node, await member.delete(f"{path}/{id}?prune=false"))
            assert (await member.get(f"/tasks/{task['id']}")).json()["subject"] == name
    assert {one["id"] for one in (await node.get(path))["backups"]} == {foreign, fixed}
