"""The project default has no prefix, so whatever lacks one must not pass for its own."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from novacron.files.stored import new_id
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.projects import PROJECTS, RESERVATIONS
from novacron.orchestration.nodes import own
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.vms.component import Vms
from novacron.vm.versions import PROJECTS_SPEC_VERSION
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import add_project, assert_like_nonexistent, call, token, upload
from tests.api.vm_layer import SMALL_VM, create_vm, done, parts
from tests.api.websocket.test_streams import opened
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm_names import vm_named
from tests.waiting import until

pytestmark = pytest.mark.slow


async def tenant_token(node: Node) -> str:
    request = {"name": "acme", "role": "operator", "resources": ["tenant:acme"]}
    return (await call(node, "POST", "/tokens", request))["secret"]


async def test_nothing_of_another_project_reaches_default(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = pair.a, pair.b
    of_tenant = await tenant_token(a)
    bearer = {"role": None, "authorization": f"Bearer {of_tenant}"}
    plain = await create_vm(b, "plain")

    # While the records are unknown, an id is pinned unless an earlier release would have to find it.
    async with a.client(of_tenant) as client:
        for version, prefix in (PROJECTS_SPEC_VERSION - 1, ""), (own.SPEC_VERSION, "default_"):
            with monkeypatch.context() as patch:
                patch.setattr(own, "SPEC_VERSION", version)
                await (await a.real[Nodes].use()).neighbours.query_all()
                patch.setattr(ClusterRecords, "is_complete", False)
                patch.setattr(parts(a).peers, "request", recording(parts(a).peers, sent := []))
                assert (await client.get(f"/nodes/b/vms/{plain['id']}")).is_success
            assert {"vm": prefix + plain["id"]} in sent

    # A new name keeps its project on the same condition.
    for version, prefix in (PROJECTS_SPEC_VERSION - 1, ""), (own.SPEC_VERSION, "default_"):
        with monkeypatch.context() as patch:
            patch.setattr(own, "SPEC_VERSION", version)
            await (await a.real[Nodes].use()).neighbours.query_all()
            patch.setattr(parts(a).peers, "request", recording(parts(a).peers, sent := []))
            await call(a, "PATCH", "/nodes/b/vms/plain", {"name": "default_plain"})
        assert {"vm": "plain", "name": f"{prefix}plain"} in sent

    # A stream from before the first project.
    async with opened(a, "/events?kind=vm", **bearer) as events:
        await add_project("blog", a, b)
        await create_vm(a, "blog_near")
        await create_vm(a, "near")
        assert json.loads(await events.get_message())["name"] == "near"

    for node, name in (a, "blog_near-image"), (b, "blog_image"), (b, "image"):
        await upload(node, name)
    await create_vm(b, "blog_far")
    of_default = await token(a, "default", scope="cluster")
    for secret in (of_tenant, of_default):
        async with a.client(secret) as client:
            for prefix in ("default_", "Default_DEFAULT_", "default_" * 3):
                for method, path, body, name in (
                    ("GET", "/vms/REF", None, "blog_near"),
                    ("GET", "/nodes/b/vms/REF", None, "blog_far"),
                    ("GET", "/vms/REF/export", None, "blog_near"),
                    ("GET", "/images/REF", None, "blog_near-image"),
                    ("DELETE", "/cluster/images/REF", None, "blog_image"),
                    ("POST", "/vms", SMALL_VM | {"name": "new", "image": "REF"}, "blog_image"),
                ):
                    if secret == of_tenant and (method != "GET" or path.endswith("export")):
                        continue  # It may only read.
                    filled = body and json.loads(json.dumps(body).replace("REF", prefix + name))
                    url = path.replace("REF", prefix + name)
                    response = await client.request(method, url, json=filled)
                    assert response.status_code == 404, (url, response.text)

    await assert_short_names_follow_their_subject(
        pair, await token(a, "default", "blog", scope="cluster")
    )
    await assert_orphans_are_hidden(a, of_tenant, of_default)

    # Without the records, `default` would seem to have no quota.
    async with a.client(await token(a, "default")) as member, a.client() as admin:
        with monkeypatch.context() as patch:
            patch.setattr(ClusterRecords, "is_starting", True)
            response = await member.post("/vms", json=SMALL_VM | {"name": "new"})
            assert "cannot check the quota" in response.json()["detail"]
            assert (await admin.patch("/vms/near", json={"description": "x"})).is_success


async def test_a_backup_of_a_deleted_project_is_restored_into_default(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    target = {"name": "vault", "location": vault, "password": PASSWORD}
    await call(node, "POST", "/backup-targets", target)
    await add_project("shop", node, allows=["user-network"])
    await create_vm(node, "shop_web")
    await call(node, "POST", "/vms/shop_web/backups", {"target": "vault"})
    await call(node, "DELETE", "/vms/shop_web")
    cluster = node.real[Orchestration].context.cluster
    await until(
        lambda: (
            not cluster.view(VMS)
            and not any(one.held for one in cluster.view(RESERVATIONS).values())
        )
    )
    await call(node, "DELETE", "/projects/shop")
    await until(lambda: not cluster.view(PROJECTS))
    request = {"source": "shop_web", "name": "default_copy"}
    task = await call(node, "POST", "/backup-targets/vault/restore", request)
    assert task["result"]["vm"]["name"] == "copy"


def recording(peers, sent: list[object]):
    request = peers.request

    async def record(node, method, body, *more, **options):
        sent.append(body.get("request"))
        return await request(node, method, body, *more, **options)

    return record


async def assert_short_names_follow_their_subject(pair: Pair, of_both: str) -> None:
    """The VMs are on b, and the calls arrive at a."""
    a, b = pair.a, pair.b
    for secret in ("", of_both):
        async with a.client(secret) as client:
            body = SMALL_VM | {"name": "blog_web", "image": "image"}
            await done(a, await client.post("/nodes/b/vms", json=body))
            vm = await b.get("/vms/blog_web")
            assert vm["image"] == "blog_image"
            for reference, name in ("blog_web", "api"), (vm["id"][:8], "app"):
                response = await client.patch(f"/vms/{reference}", json={"name": name})
                assert response.json()["name"] == f"blog_{name}"
            task = await done(a, await client.post(f"/vms/{vm['id']}/clone", json={"name": "copy"}))
            assert task["subject"] == "blog_copy"
            task = await done(a, await client.delete("/vms/blog_copy?trash=true"))
            path = f"/trash/{task['result']['trash'][0]['id']}/restore"
            task = await done(a, await client.post(path, json={"name": "back"}))
            assert task["result"]["name"] == "blog_back"

            await call(a, "PATCH", "/projects/default", {"images": ["blog_image"]})
            response = await client.patch("/vms/blog_app", json={"name": "default_app"})
            assert response.json()["name"] == "app"
            chosen = {"Novacron-Project": "default"}
            response = await client.patch("/vms/blog_back", json={"name": "back"}, headers=chosen)
            assert response.json()["name"] == "back"
            await call(a, "PATCH", "/projects/default", {"images": []})
            for name in ("app", "back"):
                await done(a, await client.delete(f"/vms/{name}"))


async def assert_orphans_are_hidden(node: Node, of_tenant: str, of_default: str) -> None:
    """Disks without a record become a VM in the trash, whose invented name has no project."""
    host = node.real[Orchestration].host
    [disk] = vm_named(host.inventory, "blog_near").disks
    directory = Path(host.pools.get("local").path_of(disk.file)).parent
    orphan = shutil.copytree(directory, directory.with_name(new_id()))
    store = (await node.real[Vms].use()).trash_store
    [entry] = await store.add_orphans("local", [f"machines/{orphan.name}"])
    for secret in (of_tenant, of_default):
        async with node.client(secret) as client:
            assert (await client.get("/trash")).json()["entries"] == []
    async with node.client(of_default) as client:
        path = "/trash/REF/restore"
        await assert_like_nonexistent(client, "POST", path, None, entry.id, new_id())
        task = await call(node, "DELETE", f"/trash/{entry.id}")
        assert (await client.get(f"/tasks/{task['id']}")).status_code == 404
