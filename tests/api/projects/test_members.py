"""A member of shop against blog and default, on the owning node and through another.

Starting nodes is what costs time, so each test goes through several kinds of resource.
"""

from __future__ import annotations

import io
import json
import tarfile
from pathlib import Path

import pytest
from trio_websocket import ConnectionClosed

from novacron.api import forwarded
from novacron.api.operations.operation import access_of
from novacron.api.operations.vms import VmOperations
from novacron.monitoring.alerts.service import Alerting
from novacron.orchestration.availability.replication.component import VmReplication
from novacron.orchestration.component import Orchestration
from novacron.orchestration.networks.records import NICS
from novacron.orchestration.nodes.calls import CALL
from novacron.security.access.policy import RULES
from novacron.security.access.roles import Role
from tests.api.calling import concluded
from tests.api.grpc.client import connected, failure
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import (
    add_project,
    answer,
    assert_like_nonexistent,
    call,
    novacron,
    other_id,
    token,
    upload,
)
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import MIB, SMALL_VM, Guest, create_vm, done, ended, parts
from tests.api.websocket.test_streams import opened, refusal
from tests.waiting import until

LAN = {"bridge": "br0", "vlan": 20, "subnets": ["192.0.2.0/24"]}
LISTS = (
    *("/vms", "/cluster/vms", "/cluster/vms?fresh=false", "/tasks", "/cluster/tasks", "/trash"),
    *("/cluster/trash", "/events?after=0", "/cluster/events", "/images", "/cluster/images"),
    *("/networks", "/pools", "/cluster/nodes", "/status", "/projects", "/cluster/alerts"),
    *("/usage", "/cluster/usage", "/cluster/vm-checks"),
)
"""Replicas and backups are listed in the tests that have some."""

pytestmark = pytest.mark.slow


@pytest.fixture
def firing(monkeypatch: pytest.MonkeyPatch) -> None:
    """An alert about each VM of the tests below, on every node."""
    view = Alerting.view
    alert = {"name": "Hot", "state": "firing", "severity": "warning", "since": 1.0}
    alert |= {"summary": "too hot", "description": "", "runbook": ""}
    vms = ("shop_web", "blog_secret", "secret", "cafe")

    async def with_alerts(self: Alerting) -> dict:
        return await view(self) | {"alerts": [alert | {"labels": {"vm": vm}} for vm in vms]}

    monkeypatch.setattr(Alerting, "view", with_alerts)


def names(listing: dict, *keys: str) -> list[str]:
    return sorted(one["name"] for key in keys for one in listing[key])


@pytest.mark.usefixtures("firing")
async def test_what_is_not_in_the_project_does_not_exist(pair: Pair) -> None:
    a, b = pair.a, pair.b
    await add_project("shop", a, b)
    await add_project("blog", a, b)
    own = await create_vm(b, "shop_web")
    image = await upload(b, "blog_secret")
    await upload(b, "secret-of-default")
    foreign = await create_vm(b, "blog_secret", image="blog_secret")
    plain = await create_vm(b, "secret")
    await create_vm(b, "blog_secret-old")
    task = await call(a, "DELETE", "/vms/blog_secret-old?trash=true")
    [entry] = (await a.get("/cluster/trash"))["entries"]
    await call(a, "POST", "/networks", {"name": "blog_secret", **LAN})
    secret = await token(a, "shop", scope="cluster")
    before = await b.get("/vms/blog_secret")

    vms = [("blog_secret", "blog_absent"), ("default_secret", "default_absent")]
    ids = [foreign["id"], foreign["id"][:8], plain["id"], plain["id"][:8]]
    new = SMALL_VM | {"name": "new"}
    for node in (a, b):
        async with node.client(secret) as client:
            for pair_of in [*vms, *((id, other_id(id)) for id in ids), ("secret", "absent")]:
                for method, path, body in (
                    ("GET", "/vms/REF", None),
                    ("DELETE", "/vms/REF@b", None),
                    ("POST", "/nodes/b/vms/REF/clone", {"name": "copy"}),
                    ("PATCH", "/vms/web", {"after": ["REF"]}),
                ):
                    await assert_like_nonexistent(client, method, path, body, *pair_of)
            await assert_like_nonexistent(client, "POST", "/vms", new | {"near": ["REF"]}, *vms[0])
            for reference in (image["id"], image["sha256"]):
                for method, path, body in (
                    ("GET", "/nodes/b/images/REF", None),
                    ("DELETE", "/cluster/images/REF", None),
                    ("POST", "/vms", new | {"image": "REF"}),
                ):
                    for pair_of in (vms[0], (reference, other_id(reference))):
                        await assert_like_nonexistent(client, method, path, body, *pair_of)
            for method, path, body in (
                ("GET", "/networks/REF", None),
                ("POST", "/vms/web/nics", {"network": "REF"}),
                ("POST", "/vms", new | {"nics": [{"network": "REF"}]}),
            ):
                await assert_like_nonexistent(client, method, path, body, *vms[0])
            for method, path, id in (
                ("GET", "/tasks/REF", task["id"]),
                ("POST", "/nodes/b/tasks/REF/cancel", task["id"][:8]),
                ("POST", "/trash/REF/restore", entry["id"]),
                ("DELETE", "/nodes/b/trash/REF", entry["id"][:8]),
            ):
                await assert_like_nonexistent(client, method, path, None, id, other_id(id))
            await assert_like_nonexistent(client, "GET", "/projects/REF", None, "blog", "absent")

            for path in (*LISTS, "/nodes/b/vms", f"/events?after=0&kind=task&name={task['id']}"):
                response = await client.get(path)
                assert response.is_success, response.text
                for word in ("secret", "blog", foreign["id"], plain["id"], task["id"]):
                    assert word not in response.text, path
            assert names((await client.get("/cluster/vms")).json(), "vms", "elsewhere") == [
                "shop_web"
            ]
            alerts = (await client.get("/cluster/alerts")).json()["alerts"]
            assert {one["labels"]["vm"] for one in alerts} == {"shop_web"}
            for reference in ("web", "Shop_WEB", own["id"], own["id"][:8], "web@b"):
                assert (await client.get(f"/vms/{reference}")).json()["id"] == own["id"]
            assert "shop_web" in (await client.get("/vms/webb")).json()["remedy"]

            refusals = [
                await client.patch("/vms/web", json={"name": f"{project}_moved"})
                for project in ("blog", "absent")
            ]
            assert refusals[0].status_code == 403
            assert answer(refusals[0], "blog") == answer(refusals[1], "absent")
            assert "changing a VM is not allowed in project blog" in refusals[0].json()["detail"]
            chosen = [
                await client.get("/vms", headers={"Novacron-Project": project})
                for project in ("blog", "absent")
            ]
            assert chosen[0].status_code == 403
            assert answer(chosen[0], "blog") == answer(chosen[1], "absent")
    assert await b.get("/vms/blog_secret") == before
    assert len((await a.get("/cluster/trash"))["entries"]) == 1

    # The owning node judges by itself, whatever the first one has let through.
    caller = {"kind": "token", "name": "eve", "role": "operator", "resources": ["project:shop"]}
    for name, request, status in (
        ("vm.start", {"vm": foreign["id"]}, 404),
        ("vm.start", {"vm": "secret"}, 404),
        ("task.read", {"task": task["id"]}, 404),
        ("node.cordon", {}, 403),
    ):
        body = {"name": f"member:{name}", "request": request, "caller": caller}
        said = await parts(a).peers.request(b.id, CALL.method, body)
        assert said["problem"]["status"] == status, said

    # Its last report is all that is known of a node that is down.
    await a.get("/cluster/vms")
    await b.real.stop()
    async with a.client(secret) as client:
        assert names((await client.get("/cluster/vms")).json(), "elsewhere") == ["shop_web"]
        for id in ids:
            # That node may have any whole id.
            status = 503 if len(id) == len(own["id"]) else 404
            await assert_like_nonexistent(client, "GET", "/vms/REF", None, id, other_id(id), status)


async def test_a_member_works_by_short_names_through_another_node(
    pair: Pair, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = pair.a, pair.b
    await upload(a, "base")
    await upload(a, "base2")
    await add_project("shop", a, b, images=["base"])
    await add_project("blog", a, b, images=["base"])
    foreign = await create_vm(b, "blog_web", image="base")
    secret = await token(a, "shop", scope="cluster")
    bearer = {"role": None, "authorization": f"Bearer {secret}"}
    async with a.client(secret) as client, opened(a, "/nodes/b/events", **bearer) as events:
        await call(b, "PATCH", "/vms/blog_web", {"description": "hidden"})
        response = await client.post(
            "/nodes/b/vms", json=SMALL_VM | {"name": "web", "image": "base"}
        )
        assert (await client.get(f"/tasks/{response.json()['task']['id'][:8]}")).is_success
        await done(a, response)
        assert json.loads(await events.get_message())["name"] == "shop_web"

        [image] = (await client.get("/cluster/images")).json()["images"]
        assert (image["name"], image["used_by"], image["uses"]) == (
            "base",
            ["shop_web"],
            ["shop_web (b)"],
        )
        assert (await client.get(f"/cluster/images/{image['id']}")).json() == image
        assert (await client.delete("/cluster/images/base")).status_code == 403
        await assert_like_nonexistent(
            client, "GET", "/images/REF", None, "default_base2", "default_base3"
        )
        wrong_kind = await client.post("/vms/web/cdroms/cdrom", json={"iso": "base"})
        assert wrong_kind.is_client_error
        assert "base2" not in wrong_kind.text
        for url in ("debian/13", "http://127.0.0.1:9/a.img"):
            response = await client.post("/images", json={"url": url})
            assert response.json()["code"] == "project.not_allowed", response.text
        response = await client.put(
            "/nodes/b/images/upload?file=own.img&kind=disk", content=bytes(MIB)
        )
        assert (await done(a, response))["result"]["name"] == "shop_own"

        await done(a, await client.post("/vms/web/clone", json={"name": "copy"}))
        await done(a, await client.delete("/vms/copy?trash=true"))
        [entry] = (await client.get("/cluster/trash")).json()["entries"]
        response = await client.post(f"/trash/{entry['id'][:8]}/restore", json={"name": "back"})
        assert (await done(a, response))["result"]["name"] == "shop_back"

        # An archive lands in the member's project, whatever it says.
        async with b.client() as admin:
            archive = (await admin.get("/vms/blog_web/export")).content
        with tarfile.open(fileobj=io.BytesIO(archive)) as members:
            spec = members.extractfile("machine.json").read().decode()
        plan = await client.post(
            "/vms/import/plan", json={"descriptor": spec.replace("blog_web", "blog_x")}
        )
        assert plan.json()["name"] == "shop_x"
        assert (await client.put("/vms/import?project=blog", content=archive)).status_code == 403
        response = await client.put("/vms/import?name=imported", content=archive)
        assert (await done(a, response))["result"]["vm"]["name"] == "shop_imported"
        assert (await client.get(f"/vms/{foreign['id']}/export")).status_code == 404

        migration = {"to": "a", "floor_bps": 1}
        assert (await client.post("/vms/web/migrate", json=migration)).status_code == 403
        response = await client.post("/vms/web/migrate/plan", json={"to": "127.0.0.1:9"})
        assert response.status_code == 404

        await call(b, "PATCH", "/vms/blog_web", {"replicate_seconds": 3600})
        await client.patch("/vms/back", json={"replicate_seconds": 3600})
        store = (await a.real[VmReplication].use()).replicas._replica_store
        await until(lambda: len([*store.rounds()]) == 2)
        assert names((await client.get("/replicas")).json(), "replicas") == ["shop_back"]
        for pair_of in (("blog_web", "blog_wet"), (foreign["id"], other_id(foreign["id"]))):
            await assert_like_nonexistent(
                client, "POST", "/replicas/REF/clone", {"name": "x"}, *pair_of
            )
            await assert_like_nonexistent(client, "DELETE", "/replicas/REF", None, *pair_of)
        task = await call(a, "POST", f"/replicas/{foreign['id']}/clone", {"name": "twin"})
        assert task["subject"] == "blog_twin"

    status, _ = await refusal(a, f"/vms/{foreign['id']}/console", **bearer)
    assert status == 404
    async with opened(a, "/vms/web/console?project=Shop&replay=0", **bearer) as console:
        await call(a, "PATCH", "/vms/shop_web", {"name": "blog_taken"})
        assert json.loads(await console.get_message())["error"]["status"] == 404
        with pytest.raises(ConnectionClosed):
            await console.get_message()

    async with connected(a) as grpc:
        grpc.options["metadata"] = [("authorization", f"Bearer {secret}")]
        assert (await grpc.call("VmRead", vm="back")).name == "shop_back"
        assert (await failure(grpc.call("VmRead", vm=foreign["id"])))[0] == "NOT_FOUND"
        assert (await failure(grpc.call("NodeCapacity")))[0] == "PERMISSION_DENIED"
        grpc.options["metadata"] = [
            ("authorization", f"Bearer {a.real.admin_token}"),
            ("novacron-project", "blog"),
        ]
        assert (await grpc.call("VmRead", vm="web")).id == foreign["id"]

    # An earlier release looks operations up by their whole name, and refuses those it lacks.
    monkeypatch.setattr(forwarded, "OF_MEMBER", "")
    async with a.client(secret) as client:
        assert "upgrade" in (await client.get("/nodes/b/vms")).json()["remedy"]
        [missing] = (await client.get("/cluster/tasks")).json()["missing_nodes"]
        assert (missing["name"], missing["reason"]) == ("b", "older")


async def test_a_shared_network_and_target_show_nothing_of_the_others(
    node: Node, tmp_path: Path
) -> None:
    await call(node, "POST", "/networks", {"name": "office", **LAN})
    for name in ("shop", "blog"):
        await add_project(name, node, networks=["office"], allows=["user-network", "ports"])
    nic = {"network": "office", "ips": ["192.0.2.9"]}
    foreign = await create_vm(node, "blog_secret", nics=[nic])
    mac = foreign["nics"][0]["mac"]
    target = {"name": "vault", "location": str(tmp_path / "vault"), "password": "password"}
    await call(node, "POST", "/backup-targets", target)
    backup = await call(node, "POST", "/vms/blog_secret/backups", {"target": "vault"})
    backup_id = backup["result"]["backup"]["id"]
    schedule = {"name": "nightly", "target": "vault", "at": "02:00", "vms": ["blog_secret"]}
    await call(node, "POST", "/backup-schedules", schedule)
    assert "blog_secret" in json.dumps(await node.get("/backup-schedules"))
    said = []
    async with node.client(await token(node, "shop")) as client:
        for taken in (nic, {"network": "office", "mac": mac}):
            response = await client.post("/vms", json=SMALL_VM | {"name": "web", "nics": [taken]})
            assert "in use by a VM of another project" in response.json()["detail"]
        own = {"network": "office", "ips": ["192.0.2.10"]}
        await done(node, await client.post("/vms", json=SMALL_VM | {"name": "web", "nics": [own]}))
        await until(lambda: len(node.real[Orchestration].context.cluster.view(NICS)) == 2)
        said.append(await client.get("/networks/office"))
        assert [one["vm"] for one in said[-1].json()["nics"]] == ["shop_web"]
        said.append(await client.get("/networks"))
        assert [one["nic_count"] for one in said[-1].json()["networks"]] == [1]
        assert (await client.patch("/networks/office", json={"dns": []})).status_code == 403
        rule = {"action": "deny", "traffic": "any", "peer": "network:office"}
        said.append(await client.post("/vms/web/firewall/rules", json=rule))
        assert mac in json.dumps(await node.get("/vms/shop_web/firewall"))
        paths = ("targets", "targets/vault/backups", "schedules", "status")
        said += [await client.get(f"/backup-{path}") for path in paths]
        assert names(said[-1].json(), "vms") == ["shop_web"]
        for response in said:
            assert response.is_success, response.text
            for word in ("secret", mac, "192.0.2.9", backup_id, target["location"]):
                assert word not in response.text, response.url

        restore = "/backup-targets/vault/restore"
        await assert_like_nonexistent(
            client, "POST", restore, {"source": "REF"}, "blog_secret", "blog_absent"
        )
        for path, source in (
            (restore, backup_id),
            (restore, foreign["id"]),
            ("/vms/web/backups/restore", backup_id),
        ):
            body = {"source": source} | ({} if path == restore else {"target": "vault"})
            task = await ended(node, (await client.post(path, json=body)).json()["task"])
            assert task["error"]["what"] == f"backup target vault has no backup of shop_{source}"
        assert (await client.post("/backup-targets/vault/verify", json={})).status_code == 403
    async with node.client(await token(node, "blog", "default")) as client:
        response = await client.post(restore, json={"source": f"blog_{backup_id}", "name": "copy"})
        assert (await done(node, response))["result"]["vm"]["name"] == "blog_copy"
        response = await client.post(restore, json={"source": "blog_secret"})
        assert "blog_secret already exists" in response.json()["detail"]

    # Neither a bare id nor a target's name is a name in default.
    restored = await call(node, "POST", restore, {"source": backup_id, "name": "again"})
    assert restored["result"]["vm"]["name"] == "blog_again"
    verified = await call(node, "POST", "/backup-targets/vault/verify", {})
    async with node.client(await token(node, "default")) as client:
        assert (await client.get("/tasks")).json()["tasks"] == []
        for task in (restored, verified):
            assert (await client.get(f"/tasks/{task['id']}")).status_code == 404

    # A chosen project decides which VMs the cluster's schedule covers, as when the page saves one.
    await create_vm(node, "web")
    async with node.client() as admin:
        for project, name, vm, covered in (
            ("shop", "default_nightly", "web", "shop_web"),
            ("shop", "default_nightly", "default_web", "web"),
            ("", "shop_nightly", "web", "shop_web"),
        ):
            response = await admin.post(
                "/backup-schedules",
                json=schedule | {"name": name, "vms": [vm]},
                headers={"Novacron-Project": project} if project else {},
            )
            assert response.json()["vms"] == [covered]


@pytest.mark.usefixtures("firing")
async def test_each_kind_of_caller_has_its_projects(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("shop", "blog"):
        await add_project(name, node)
    ids = {name: (await create_vm(node, name))["id"] for name in ("cafe", "shop_web", "blog_web")}

    async with node.client() as admin:
        assert names((await admin.get("/vms")).json(), "vms") == sorted(ids)
        assert (await admin.get("/vms/Default_cafe")).json()["name"] == "cafe"
        admin.headers["Novacron-Project"] = "Shop"
        assert names((await admin.get("/vms")).json(), "vms") == ["shop_web"]
        for reference, name in (
            ("web", "shop_web"),
            ("default_cafe", "cafe"),
            (ids["cafe"], "cafe"),
        ):
            assert (await admin.get(f"/vms/{reference}")).json()["name"] == name
        assert (await admin.patch("/vms/web", json={"description": "x"})).is_success
        assert (await concluded(node, "vm.edit"))[-1]["details"]["project"] == "shop"
        for project, status in (("absent", 404), ("a b", 422)):
            response = await admin.get("/vms", headers={"Novacron-Project": project})
            assert response.status_code == status

    async with node.client(await token(node, "shop", "blog")) as both:
        assert names((await both.get("/vms")).json(), "vms") == ["blog_web", "shop_web"]
        assert (await both.get(f"/vms/{ids['blog_web'][:8]}")).json()["name"] == "blog_web"
        assert (await both.get(f"/vms/{ids['cafe']}")).status_code == 404
        assert (await both.post("/vms", json=SMALL_VM | {"name": "new"})).status_code == 403

    tenant = {"name": "acme", "role": "operator", "resources": ["tenant:acme"]}
    of_tenant = (await call(node, "POST", "/tokens", tenant))["secret"]
    for secret in (of_tenant, await token(node, "default")):
        async with node.client(secret) as client:
            for reference in ("cafe", ids["cafe"], ids["cafe"][:8]):
                assert (await client.get(f"/vms/{reference}")).json()["name"] == "cafe"
            id = ids["shop_web"]
            await assert_like_nonexistent(client, "GET", "/vms/REF", None, id, other_id(id))
            for path in LISTS:
                response = await client.get(path)
                assert response.is_success, response.text
                assert "_web" not in response.text, path
                if any(word in path for word in ("vms", "tasks", "events", "alerts")):
                    assert '"cafe"' in response.text, path
            assert (await client.get("/health")).is_success == (secret == of_tenant)

    async with node.client(await token(node, "shop")) as member:
        for row in (one for one in OPERATIONS if not one.access.is_open):
            path = row.path.format(**dict.fromkeys(row.path_fields, "x"))
            # The calls that log a person in are public, whatever token comes with them.
            if RULES[row.action].role not in (None, Role.ANONYMOUS):
                assert (await member.request(row.method, path)).status_code == 403, row.name
        declared = access_of(VmOperations.log)
        monkeypatch.setattr(VmOperations.log, "access", declared._replace(fields="vm:vm"))
        response = await member.get("/vms/web/log?bytes=5")
        assert "bytes is closed" in response.json()["detail"]
        monkeypatch.delattr(VmOperations.view, "access")
        assert (await member.get("/vms/web")).status_code == 403
    async with node.client(await token(node, "shop", role="viewer")) as viewer:
        assert (await viewer.get("/vms")).is_success
        assert (await viewer.delete("/vms/web")).status_code == 403


async def test_a_token_ends_with_its_project(node: Node) -> None:
    request = {"name": "ci", "role": "operator", "resources": ["project:shop"]}
    async with node.client() as admin:
        assert (await admin.post("/tokens", json=request)).status_code == 404
        await add_project("shop", node)
        for change in ({"role": "admin"}, {"resources": ["project:shop", "*"]}):
            assert (await admin.post("/tokens", json=request | change)).status_code == 422
    created = await novacron(node, "token", "create", "ci", "--role=operator", "--project=Shop")
    secrets = [created["token"], await token(node, "Shop", scope="cluster")]
    for action, allowed in (("vm.console", True), ("node.drain", False)):
        decision = await novacron(node, "access", "check", action, "--token", created["id"])
        assert decision["allowed"] is allowed
    listed = (await node.get("/tokens"))["tokens"]
    assert [one["resources"] for one in listed[1:]] == [["project:shop"]] * 2
    secrets[0] = (await call(node, "POST", f"/tokens/{listed[1]['id']}/rotate", {}))["secret"]

    async def whoami() -> list[object]:
        found = []
        for secret in secrets:
            async with node.client(secret) as client:
                response = await client.get("/whoami")
            found.append(response.json().get("resources", response.status_code))
        return found

    assert await whoami() == [["project:shop"]] * 2
    await call(node, "DELETE", "/projects/shop")
    assert await whoami() == [401, 401]
    await add_project("shop", node)
    assert await whoami() == [401, 401]
