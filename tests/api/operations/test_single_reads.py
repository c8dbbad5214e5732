"""Each resource can be read by an identity that stays, and a 404 says what is missing."""

from __future__ import annotations

import re
import time
from pathlib import Path
from typing import Any, get_args, get_origin, is_typeddict

from novacron import responses
from novacron.orchestration.backups.records import TARGETS, Target
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.records.projects import Project, project_id
from novacron.orchestration.networks.firewall_rules import rule_id
from novacron.vm.backups.location import Location
from novacron.vm.spec import FirewallRule
from tests.api.grpc.client import connected, failure
from tests.api.logins.people import cheap_hashes as cheap_hashes
from tests.api.nodes import Node, Pair
from tests.api.projects.teams import add_project, call
from tests.api.routes import OPERATIONS
from tests.api.vm_layer import HeldTask, create_vm, ended

READS = [row for row in OPERATIONS if row.method == "GET"]
READ_ELSEWHERE = {
    "vm.list": "vm.read",
    "cluster.vm.list": "vm.read",
    "cluster.task.list": "task.read",
    "cluster.trash.list": "trash.read",
    "node.list": "cluster.node.read",
    "user.token.list": "token.read",
}
"""The lists whose items have their single read below another path."""
NO_RESOURCES = {
    *("event.list", "cluster.event.list", "audit.list", "cluster.audit.list", "anchor.list"),
    *("log.list", "alert.list", "cluster.alert.list", "usage.list", "cluster.usage.list"),
    *("peer.list", "link.list", "source.vm.list"),
}
"""These list what has happened or was measured, which no call creates or changes."""
CHANGED_BY_OTHER_PATH = {
    "/vms/{}/firewall/rules/{}": "a position; vm.firewall.rule.read takes the id",
    "/vms/{}/cdroms/{}": "vm.disk.read",
    "/cluster/vm-names/{}": "vm.read",
}


def shape(path: str) -> str:
    return re.sub(r"\{\w+\}", "{}", path)


def test_every_list_has_a_single_read() -> None:
    paths, names = {shape(row.path) for row in READS}, {row.name for row in READS}
    lacking = {
        row.name
        for row in READS
        if row.name.endswith(".list") and f"{shape(row.path)}/{{}}" not in paths
    }
    assert lacking - NO_RESOURCES - READ_ELSEWHERE.keys() == set()
    assert names >= {*READ_ELSEWHERE, *READ_ELSEWHERE.values(), *NO_RESOURCES}


def test_whatever_a_path_can_change_it_can_read() -> None:
    items = {
        shape(row.path) for row in OPERATIONS if row.path.endswith("}") and row.dry_run != "always"
    }
    assert items - {shape(row.path) for row in READS} == CHANGED_BY_OTHER_PATH.keys()


def test_the_parts_of_a_vm_have_single_reads() -> None:
    parts = {
        get_args(hint)[0].__name__
        for hint in responses.Vm.__annotations__.values()
        if get_origin(hint) is list and is_typeddict(get_args(hint)[0])
    }
    assert "DiskView" in parts
    # Published ports are a setting.
    assert parts - {row.answer for row in READS} <= {"PublishedPortView"}


def test_derived_ids_never_change_between_releases() -> None:
    rule = FirewallRule(protocol="tcp", ports=(22, 22), peer_vm="1", peer_vm_name="db")
    assert rule_id(rule) == "29ee6acb079968f7"
    assert rule_id(rule.model_copy(update={"peer_vm_name": "sql", "governs": True})) == rule_id(
        rule
    )
    assert project_id("shop", Project(created_at=1.5)) == "93f594c14dbdbd9f0e8e0ab41cac8062"


async def missing(node: Node, path: str, token: str = "", method: str = "GET") -> Any:
    async with node.client(token) as client:
        response = await client.request(method, path)
    assert response.status_code == 404, (path, response.text)
    return response.json()["missing"]


async def test_a_firewall_rule_keeps_its_id_among_other_rules_and_on_another_node(
    pair: Pair,
) -> None:
    a, rules = pair.a, "/vms/web/firewall/rules"
    await call(a, "POST", "/networks", {"name": "lan", "bridge": "br0"})
    await create_vm(pair.b, nics=[{"network": "lan"}])
    ssh = (await call(a, "POST", rules, {"traffic": "tcp:22"}))["rule_id"]
    path = f"/vms/web/firewall-rules/{ssh}"
    for port in (80, 443):
        await call(a, "POST", rules, {"traffic": f"tcp:{port}", "position": 1})
    assert (await a.get(path))["number"] == 3
    await call(a, "DELETE", f"{rules}/1")
    await call(a, "POST", "/vms/web/migrate", {"to": "a"})
    rule = await pair.b.get(path)
    assert (rule["id"], rule["number"], rule["traffic"]) == (ssh, 2, "tcp:22")
    twice = [{"traffic": one} for one in ("tcp:22", "tcp:80", "22/tcp")]
    await call(a, "PATCH", "/vms/web/firewall", {"rules": twice})
    left = await call(pair.b, "DELETE", path)
    assert ([one["traffic"] for one in left["rules"]], left["inbound"]) == (["tcp:80"], "deny")
    assert await missing(pair.b, path, method="DELETE") == "firewall_rule"


async def test_a_project_and_its_grants_keep_their_ids_through_renames(pair: Pair) -> None:
    a, b = pair.a, pair.b
    for name in ("shop", "lab"):
        await add_project(name, a, b)
    id, other = [(await b.get(f"/projects/{name}"))["id"] for name in ("shop", "lab")]
    await call(a, "POST", "/users", {"name": "ada", "password": "correct horse battery"})
    await call(a, "POST", "/users/ada/grants", {"project": id, "role": "viewer"})
    grant = await a.get("/users/ada/grants/shop")
    for name in ("store", "market"):
        await call(a, "POST", f"/projects/{id}/rename", {"name": name})
        assert (await b.get(f"/projects/{name}"))["id"] == id
        assert await a.get(f"/users/ada/grants/{id}") == grant | {"project": name}
    assert (await call(a, "PATCH", f"/projects/{id}", {"vms": 3}))["name"] == "market"
    request = {"name": "ci", "role": "viewer", "resources": ["project:market"]}
    token = (await call(a, "POST", "/tokens", request))["secret"]
    async with a.client(token) as member:
        assert (await member.get(f"/projects/{id}")).json()["name"] == "market"
        foreign, absent = [await member.get(f"/projects/{one}") for one in (other, "0" * 32)]
    assert foreign.json()["detail"].replace(other, "0" * 32) == absent.json()["detail"]
    await call(a, "DELETE", f"/users/ada/grants/{id}")
    assert await missing(a, "/users/ada/grants/market") == "grant"
    await call(a, "DELETE", f"/projects/{id}")
    assert (await call(a, "POST", "/projects", {"name": "shop"}))["id"] != id
    assert await missing(a, f"/projects/{id}") == "project"
    group = await call(a, "POST", "/groups/map", {"group": "/staff/ops", "role": "viewer"})
    assert await b.get(f"/groups/{group['id']}") == group


async def test_a_404_names_the_kind_also_from_another_node_by_grpc_and_in_a_task(
    pair: Pair,
) -> None:
    a, vm = pair.a, await create_vm(pair.b)
    expected = {
        "/vms/none/disks/none": "vm",
        "/vms/web/disks/none": "disk",
        "/vms/web/nics/none": "nic",
        "/vms/web/snapshots/none": "snapshot",
        "/vms/web/firewall-rules/none": "firewall_rule",
        "/cluster/images/none": "image",
        "/cluster/nodes/none": "node",
        "/networks/none": "network",
        "/pools/none": "pool",
        "/replicas/none": "replica",
        "/trash/none": "trash_entry",
        "/tasks/none": "task",
        "/tokens/none": "token",
        "/logins/none": "login",
        "/users/none/grants/default": "user",
        "/groups/none": "group",
        "/backup-targets/none/backups/none": "backup_target",
        "/backup-schedules/none": "backup_schedule",
        "/alerts/receivers/none": "alert_receiver",
        "/sites/none/protections/none": "site",
        "/site-copies/none": "site_copy",
        "/none": "route",
    }
    assert {path: await missing(a, path) for path in expected} == expected
    async with connected(a) as client:
        _, _, trailers = await failure(client.call("VmDiskRead", vm="web", disk="none"))
    assert (trailers["novacron-code"], trailers["novacron-missing"]) == ("vm.not_found", "disk")

    await call(a, "POST", "/vms/web/snapshots", {"name": "before"})
    held = await HeldTask.start(pair.b, [vm["id"]])
    async with a.client() as client:
        _, second = [await client.delete("/vms/web/snapshots/before") for _ in range(2)]
    await held.finish()
    assert (await ended(a, second.json()["task"]))["error"]["missing"] == "snapshot"


async def test_a_member_reads_one_item_as_their_list_shows_it(node: Node, tmp_path: Path) -> None:
    collections = await node.real[Orchestration].context.cluster.start()
    target = Target(name="vault", location=Location(url=str(tmp_path), password="unused"))
    await collections.update(TARGETS, "vault", lambda _: target)
    await add_project("shop", node)
    await create_vm(node, "shop_web")
    request = {"name": "ci", "role": "operator", "resources": ["project:default"]}
    token = (await call(node, "POST", "/tokens", request))["secret"]
    not_soon = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    schedule = {"name": "nightly", "target": "vault", "at": not_soon}
    await call(node, "POST", "/backup-schedules", schedule | {"vms": ["shop_web"]})
    async with node.client(token) as member:
        for path, key in (("/backup-targets", "targets"), ("/pools", "pools")):
            [listed] = (await member.get(path)).json()[key]
            read = (await member.get(f"{path}/{listed['name']}")).json()
            assert str(tmp_path) not in str(read)
            assert read.keys() == listed.keys()
        hidden, absent = [await member.get(f"/backup-schedules/{one}") for one in ("Nightly", "x1")]
        assert hidden.json()["detail"].replace("nightly", "x1") == absent.json()["detail"]
        saved = (await member.post("/backup-schedules", json=schedule | {"all": True})).json()
        assert saved.pop("warnings")[0].endswith("ask an administrator to run `novacron doctor`")
        assert (await member.get("/backup-schedules/nightly")).json() == saved
    assert (await node.get("/backup-schedules/nightly"))["vms"] == ["shop_web"]
    assert (await node.get("/backup-schedules/nightly?by_members=true"))["all"]
