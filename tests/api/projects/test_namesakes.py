"""What a deleted project leaves to a later one of the same name."""

import json

import pytest

from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.records.projects import (
    DELETIONS,
    PROJECTS,
    RESERVATIONS,
    Deletion,
    Project,
    project_id,
)
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.projects.namesakes import history_start
from tests.api.operations.test_record_kinds import plan_of
from tests.api.projects.teams import add_project, call, token, upload
from tests.api.vm_layer import create_vm
from tests.api.websocket.test_streams import opened
from tests.waiting import until


async def delete_project(name, *nodes):
    views = [node.real[Orchestration].context.cluster.view for node in nodes]
    await until(lambda: not views[0](VMS))
    await until(lambda: not any(one.held for one in views[0](RESERVATIONS).values()))
    await call(nodes[0], "DELETE", f"/projects/{name}")
    await until(lambda: all(name not in view(PROJECTS) for view in views))


@pytest.mark.slow
async def test_members_see_no_tasks_or_events_of_a_deleted_namesake(pair):
    a, b = pair.a, pair.b
    await add_project("lab", a, b)
    await create_vm(b, "lab_payroll")
    task = (await call(a, "DELETE", "/vms/lab_payroll"))["id"]
    await delete_project("lab", a, b)
    await add_project("lab", a, b)
    await create_vm(b, "lab_web")
    secret = await token(a, "lab", scope="cluster")
    for node in (a, b):
        async with node.client(secret) as member:
            for path in ("/cluster/tasks", "/cluster/events", "/nodes/b/events?after=0"):
                shown = (await member.get(path)).text
                assert ("lab_web" in shown, "payroll" in shown) == (True, False), path
            assert (await member.get(f"/tasks/{task}")).status_code == 404
            assert (
                "payroll" not in (await member.get(f"/events?after=0&kind=task&name={task}")).text
            )
        bearer = {"authorization": f"Bearer {secret}"}
        async with opened(node, "/nodes/b/events?after=0", None, **bearer) as events:
            assert json.loads(await events.get_message())["name"] == "lab_web"
    assert "payroll" in json.dumps(await a.get("/cluster/tasks"))


@pytest.mark.slow
async def test_members_see_no_former_vm_names_of_a_deleted_namesake(pair):
    async def pass_through_shop(name):
        await create_vm(b, f"shop_{name}")
        await call(b, "PATCH", f"/vms/shop_{name}", {"name": f"default_{name}"})
        await until(lambda: any(vm.name == name for vm in view(VMS).values()))
        await until(lambda: not any(one.held for one in view(RESERVATIONS).values()))

    a, b = pair.a, pair.b
    view, view_of_b = (node.real[Orchestration].context.cluster.view for node in (a, b))
    await add_project("shop", a, b)
    await pass_through_shop("payroll")
    await call(a, "DELETE", "/projects/shop")
    await until(lambda: "shop" not in {*view(PROJECTS), *view_of_b(PROJECTS)})
    await add_project("shop", a, b)
    await pass_through_shop("web")
    secret = await token(a, "shop", scope="cluster")
    for node in (a, b):
        async with node.client(secret) as member:
            shown = (await member.get("/cluster/former-vm-names")).json()["names"]
        assert shown == [{"name": "shop_web", "vm": None, "vm_id": None, "vm_created_at": None}]


@pytest.mark.slow
async def test_what_a_deleted_project_shared_is_withdrawn(node):
    async def shared():
        blog = await node.get("/projects/blog")
        return blog["images"] + blog["networks"]

    await add_project("lab", node)
    for name in ("base", "lab_golden"):
        await upload(node, name)
    await add_project("blog", node, images=["base", "lab_golden"])
    async with node.client() as admin:
        for name in ("lab", "default"):
            assert (await admin.post("/projects", json={"name": name})).status_code == 409
    await call(node, "DELETE", "/images/lab_golden")
    assert await shared() == ["base", "lab_golden"]
    await delete_project("lab", node)
    assert await shared() == ["base"]

    # As an earlier release or an interrupted deletion leaves it.
    stale = Project(created_at=1.0, images=("base", "lab_golden"), networks=("lab_net",))
    await node.real[Orchestration].context.cluster.started.update(PROJECTS, "blog", lambda _: stale)
    await add_project("lab", node)
    assert await shared() == ["base"]


@pytest.mark.slow
async def test_a_restore_revives_the_tokens_of_a_lost_project_but_not_of_a_deleted_one(node):
    secrets = {}
    for name in ("deleted", "lost"):
        await add_project(name, node, cpus=3)
        secrets[name] = [await token(node, name, scope=one) for one in ("node", "cluster")]
    backup = (await call(node, "POST", "/cluster/backup", {}))["data"]
    await delete_project("deleted", node)
    cluster = node.real[Orchestration].context.cluster
    await cluster.started.update(PROJECTS, "lost", lambda _: None)
    id = (await call(node, "POST", "/cluster/restore/parts", {"data": backup}))["id"]
    [skipped] = (await call(node, "POST", "/cluster/restore", {"id": id}))["conflicts"]
    assert "tokens and grants of project deleted" in skipped
    await until(lambda: len(cluster.view(PROJECTS)) == 2)
    for name, status in (("deleted", 401), ("lost", 200)):
        assert (await node.get(f"/projects/{name}"))["quota"]["cpus"] == 3
        for secret in secrets[name]:
            async with node.client(secret) as member:
                assert (await member.get("/whoami")).status_code == status


def test_a_restored_project_gets_no_share_of_a_newer_namesake():
    blog = Project(created_at=5, images=("base", "lab_golden", "shop_os"))
    shop = PROJECTS.put("shop", Project(created_at=1))
    saved = [shop, PROJECTS.put("blog", blog), PROJECTS.put("lab", Project(created_at=1))]
    live = [
        shop,
        PROJECTS.put("default", Project(created_at=0)),
        PROJECTS.put("lab", Project(created_at=8)),
        DELETIONS.put("blog", Deletion(at=4)),
    ]
    plan = plan_of(saved, live)
    records, [skipped] = dict(plan.puts), plan.skipped
    assert "lab_golden" in skipped
    restored = PROJECTS.decode(records[f"{PROJECTS.prefix}blog"])
    assert restored == Project(created_at=5, images=("base", "shop_os"))


@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_deleted_project_is_restored_with_its_id_unless_it_was_only_renamed(is_renamed):
    id = project_id("lab", lab := Project(created_at=1))
    live = [DELETIONS.put("lab", Deletion(at=2))]
    live += [PROJECTS.put("store", Project(created_at=2, first_id=id))] * is_renamed
    [(_, restored)] = dict(plan_of([PROJECTS.put("lab", lab)], live).puts).items()
    assert (project_id("lab", PROJECTS.decode(restored)) != id) == is_renamed


@pytest.mark.parametrize(
    ("deleted_at", "start"), [(None, 8700), (10, 8700), (8990, 8995), (9005, 9000)]
)
def test_the_history_of_a_project_allows_for_other_clocks(deleted_at, start):
    assert history_start(Project(created_at=9000), deleted_at and Deletion(at=deleted_at)) == start
