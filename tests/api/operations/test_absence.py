"""What exists never reads as missing: a node that cannot know answers 503."""

from __future__ import annotations

import shutil
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.api.operations import absence
from novacron.errors import VmNotFoundError, missing_of
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.networks.firewall import Firewalls
from novacron.orchestration.nodes import neighbours, vm_absence
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.name_records import DELETED_IDS, DeletedIds
from novacron.orchestration.nodes.past_vms import IDS_PER_RECORD
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_catalog.service import VmCatalog
from novacron.orchestration.nodes.vm_list import VmList
from novacron.orchestration.sites.pairing.errors import error_of, failure_of
from novacron.orchestration.storage.images import survey
from novacron.orchestration.storage.images.records import IMAGES
from tests.api.logins.people import cheap_hashes as cheap_hashes
from tests.api.nodes import Node, Pair, running
from tests.api.operations.test_every_operation import upload
from tests.api.projects.teams import add_project, call
from tests.api.vm_layer import create_vm, features
from tests.waiting import until


@pytest.fixture(autouse=True)
def long_after_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(neighbours, "START_SECONDS", 0.0)


def records(node: Node) -> ClusterRecords:
    return node.real[Orchestration].context.cluster


async def status(node: Node, path: str, method: str = "GET", token: str = "") -> int:
    async with node.client(token) as client:
        return (await client.request(method, path)).status_code


@asynccontextmanager
async def restarted(node: Node, root: Path) -> AsyncIterator[Node]:
    await node.real.stop()
    settings = {
        "system.name": node.name,
        "system.node_id": node.id,
        "security.ca_certificate": str(root / "ca.pem"),
        "security.certificate": str(root / f"{node.name}.pem"),
        "security.private_key": f"file:{root / node.name}.key",
    }
    # The fixture still holds the lock of the first directory.
    skipped = shutil.ignore_patterns("run", "*.sock")
    await trio.to_thread.run_sync(shutil.copytree, root / node.name, root / "again", True, skipped)
    async with running(root / "again", settings) as again:
        yield again


async def test_what_a_lost_node_has_is_not_missing_also_after_a_restart(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = pair.a, pair.b
    await add_project("shop", a, b)
    request = {"name": "ci", "role": "viewer", "resources": ["project:shop"]}
    member = (await call(a, "POST", "/tokens", request))["secret"]
    web, old = await create_vm(b), await create_vm(b, "old")
    await upload(b, "base")
    await until(lambda: old["id"] in records(a).view(VMS) and records(a).view(IMAGES))
    names = (await a.real[Nodes].use()).names
    await until(lambda: old["id"] in names.past.listed)
    task = await call(b, "DELETE", "/vms/old?trash=true")
    [entry] = (await b.get("/trash"))["entries"]
    await until(lambda: records(a).view(VMS).keys() == {web["id"]} and records(a).view(DELETED_IDS))

    # The node is lost before the catalog has its newest VM.
    monkeypatch.setattr(VmCatalog, "_publish_record_change", lambda *_: None)
    new = await create_vm(b, "new")
    await b.real.stop()

    async def check(node: Node) -> None:
        for vm in ("web", web["id"], "new", new["id"]):
            assert await status(node, f"/vms/{vm}") in (200, 503), vm
            assert await status(node, f"/vms/{vm}/disks/root") == 503, vm
        for path in ("firewall", "cloud-init", "export"):
            assert await status(node, f"/vms/{new['id']}/{path}") == 503, path
        assert await status(node, "/vms/new", "DELETE") == 503
        assert await status(node, f"/tasks/{task['id']}") == 503
        assert await status(node, f"/trash/{entry['id']}") == 503
        assert (await node.get("/cluster/images/base"))["nodes"] == ["b"]
        assert "web" in {one["name"] for one in (await node.get("/cluster/vms"))["elsewhere"]}
        for path in ("/vms/typo", "/cluster/images/typo", "/networks/typo"):
            assert await status(node, path) == 404, path

        assert await status(node, f"/vms/{old['id']}") == 404

    await check(a)
    for id in (old["id"], web["id"], uuid.uuid4()):
        assert await status(a, f"/vms/{id}", token=member) == 503
    async with restarted(a, tmp_path) as again:
        await check(again)


async def test_without_a_quorum_nothing_that_the_cluster_may_have_is_missing(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (absence, vm_absence):
        monkeypatch.setattr(module, "QUORUM_SECONDS", 0.1)
    monkeypatch.setattr(survey, "STATE_TIMEOUT_SECONDS", 0.1)
    await pair.a.real.stop()
    paths = (
        "/vms/web",
        "/cluster/images/base",
        "/backup-schedules/nightly",
        "/users/ada/grants/shop",
        "/sites/dr/protections/web",
        "/networks/lan",
        "/projects/shop",
    )
    found = {}

    async def read(path: str) -> None:
        found[path] = await status(pair.b, path)

    async with trio.open_nursery() as nursery:
        for path in paths:
            nursery.start_soon(read, path)
    assert found == dict.fromkeys(paths, 503)
    async with pair.b.client() as client:
        placed = await client.post("/vms", json={"name": "db", "away_from": ["web"]})
    assert placed.status_code == 503
    assert "cannot tell whether VM web exists" in placed.json()["detail"]


async def test_a_record_that_has_not_reached_the_replica_is_found(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b, stale = pair.a, pair.b, records(pair.b).started
    monkeypatch.setattr(stale, "_watch_cluster_state", trio.sleep_forever)
    stale._watch_scope.cancel()
    id = (await call(a, "POST", "/projects", {"name": "shop"}))["id"]
    await call(a, "POST", "/users", {"name": "ada", "password": "correct horse battery"})
    assert (await b.get("/users/ada"))["grants"] == []
    await call(a, "POST", "/users/ada/grants", {"project": "shop", "role": "viewer"})
    assert (await b.get(f"/users/ada/grants/{id}"))["role"] == "viewer"
    id = (await call(a, "POST", "/projects", {"name": "lab"}))["id"]
    assert (await b.get(f"/projects/{id}"))["name"] == "lab"


async def test_a_call_follows_a_vm_that_migrates_while_it_is_on_its_way(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    vm, forwarder = await create_vm(pair.b), (await features(pair.a)).forwarder
    find_owner = forwarder.find_owner

    async def find_then_migrate(*arguments: Any) -> Any:
        monkeypatch.setattr(forwarder, "find_owner", find_owner)
        owner = await find_owner(*arguments)
        await call(pair.b, "POST", "/vms/web/migrate", {"to": "a"})
        await until(lambda: not pair.b.real[Orchestration].host.inventory.vms)
        return owner

    monkeypatch.setattr(forwarder, "find_owner", find_then_migrate)
    assert (await pair.a.get(f"/vms/{vm['id']}/firewall"))["vm"] == "web"


async def test_only_a_deletion_makes_the_vm_of_a_lost_node_missing(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, state = pair.a, records(pair.a).started
    web, old = await create_vm(pair.b), await create_vm(pair.b, "old")
    nodes = await a.real[Nodes].use()
    await until(lambda: nodes.names.past.listed.keys() == {web["id"], old["id"]})
    await nodes.neighbours.query_all()
    await pair.b.real.stop()

    # As after a fail-over and a deletion: the lost node's last report still has the VM.
    await state.commit([], [VMS.delete(old["id"])])
    for vm in ("old", old["id"]):
        assert await status(a, f"/vms/{vm}") == 404, vm

    # As after `cluster recover --start-over`: the record is gone, but the VM is not.
    monkeypatch.setattr(state, "_watch_cluster_state", trio.sleep_forever)
    state.reload()
    await state._store.commit([], [VMS.delete(web["id"])])
    await state._load_all_records()
    assert not state.view(VMS)
    assert await status(a, f"/vms/{web['id']}") == 503
    assert await status(a, f"/vms/{old['id']}") == 404


async def test_only_the_latest_deleted_ids_are_remembered_and_none_that_returns(node: Node) -> None:
    state, past = await records(node).start(), (await node.real[Nodes].use()).names.past
    id = (await create_vm(node))["id"]
    await until(lambda: id in past.listed)
    earlier = [f"{id[:2]}{number:034}" for number in range(IDS_PER_RECORD)]
    full = DeletedIds(projects=dict.fromkeys([*earlier, id], "default"))
    await state.update(DELETED_IDS, id[:2], lambda _: full)
    assert id not in past
    await call(node, "PATCH", "/vms/web", {"description": "back from another site"})
    await until(lambda: [*state.view(DELETED_IDS)[id[:2]].projects] == earlier)
    await call(node, "DELETE", "/vms/web")
    await until(lambda: [*state.view(DELETED_IDS)[id[:2]].projects] == [*earlier[1:], id])


async def test_a_change_is_not_repeated_if_its_vm_migrates_before_the_response(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, remove_rule = pair.a, Firewalls.remove_rule
    await call(a, "POST", "/networks", {"name": "lan", "bridge": "br0"})
    await create_vm(pair.b, nics=[{"network": "lan"}])
    await call(a, "PATCH", "/vms/web/firewall", {"rules": [{"traffic": "tcp"}, {"traffic": "udp"}]})
    request = {"name": "ci", "role": "operator", "resources": ["project:default"]}
    member = (await call(a, "POST", "/tokens", request))["secret"]

    async def remove_then_migrate(*arguments: Any) -> Any:
        monkeypatch.setattr(Firewalls, "remove_rule", remove_rule)
        changed = await remove_rule(*arguments)
        await call(pair.b, "POST", "/vms/web/migrate", {"to": "a"})
        await until(lambda: not pair.b.real[Orchestration].host.inventory.vms)
        return changed

    monkeypatch.setattr(Firewalls, "remove_rule", remove_then_migrate)
    assert await status(a, "/vms/web/firewall/rules/1", "DELETE", member) == 409
    assert [one["traffic"] for one in (await a.get("/vms/web/firewall"))["rules"]] == ["udp"]


@pytest.mark.parametrize("kind", ["site_copy", "unknown"])
def test_a_not_found_error_reaches_another_site_as_such(kind: str) -> None:
    error = error_of(failure_of(VmNotFoundError("there is none", missing=kind)))
    assert missing_of(error) == {"missing": kind}


async def test_an_affinity_rule_may_name_a_vm_that_a_silent_node_has_yet_to_report(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, web = pair.a, await create_vm(pair.b)
    nodes = await a.real[Nodes].use()
    await until(lambda: web["id"] in nodes.names.past.listed)
    await pair.b.real.stop()
    cached = nodes.neighbours.cached
    monkeypatch.setattr(
        nodes.neighbours, "cached", lambda *of: [one._replace(vms=VmList()) for one in cached(*of)]
    )
    async with a.client() as client:
        for name, expected in ("web", 503), ("nobody", 404), (web["id"][:8], 404):
            placed = await client.post("/vms", json={"name": "db", "away_from": [name]})
            assert placed.status_code == expected, placed.text
