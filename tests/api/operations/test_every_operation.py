"""Each operation of the table is called on real nodes, and its response must be as declared.

The same calls are made by REST and by gRPC, each planned change after its dry run, which must
foretell it. The tables below name the few operations whose
successful response is not validated here.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.api.grpc.methods import to_camel_case
from novacron.api.operations import Operation
from novacron.api.operations.plans import NAME_PREFIX, PLANNED
from novacron.boot.report import BootReport
from novacron.boot.report_store import ReportStore
from novacron.monitoring.alerts.receivers import Webhook
from novacron.orchestration.component import Orchestration
from novacron.orchestration.sites.copies.records import COPIES
from novacron.security import Role
from novacron.security.access.policy import RULES
from tests.api import vm_layer
from tests.api.calling import Performed
from tests.api.grpc.client import connected, failure
from tests.api.grpc.test_calls import assert_same
from tests.api.json_schema import check_response
from tests.api.logins.people import cheap_hashes as cheap_hashes
from tests.api.logins.people import patience as patience
from tests.api.nodes import Node, Pair, running
from tests.api.routes import OPERATIONS
from tests.api.transfers import SLOW_BPS, request
from tests.api.vm_layer import MIB, SMALL_VM, Guest, HeldTask, Vm
from tests.orchestration.saved_files.stand_in import stand_in_readers
from tests.orchestration.sites.paired import paired_sites
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import until

DRY_RUNS = {name: row for name in PLANNED for row in OPERATIONS if row.name == NAME_PREFIX + name}
"""By the name of their change, with which they are called."""
ROWS = {row.name: row for row in OPERATIONS if row not in DRY_RUNS.values()}

ONLY_BY_ERROR = {
    "vm.pause": "needs a running guest",
    "vm.resume": "needs a running guest",
    "backup.attach": "needs a running guest",
    "vm.recover": "needs a fail-over VM whose node has died",
    "replica.clone": "needs the replica of a VM that has run",
    "replica.delete": "needs the replica of a VM that has run",
    **dict.fromkeys(("site.test", "site.switch", "site.promote"), "needs a copy at a second site"),
    "ml.rollback": "needs two trained models",
    "pool.add": "needs Ceph",
    "pool.unlock": "needs a shared LVM pool whose lock a dead host holds",
    **dict.fromkeys(("site.join", "site.migrate", "site.migrate.plan"), "needs a second site"),
}
"""Only their problem document is validated. Each shares its response record with another."""
ELSEWHERE = {
    **dict.fromkeys(
        (
            "pool.add_lvm",
            "pool.grow",
            "pool.metadata",
            "pool.restore",
            "pool.former_vms",
            "pool.adopt",
        ),
        "test_lvm_pools.py, because they take a LUN",
    ),
    **{
        name: "test_sources.py, because it takes libvirt"
        for name in ROWS
        if name.startswith("source.")
        or name in ("vm.import.read", "vm.import.limit", "vm.import.cancel")
    },
    "replica.read": "projects/test_walk.py, because it takes a replica",
    "node.join": "test_joining.py, because it takes a join token and TLS",
    "certificate.revoke": "test_joining.py, because it takes a node that has joined",
    "cluster.test": "orchestration/checks/selftest, because it boots guests",
    "cluster.recover": "test_cluster_state.py, because it takes a lost quorum",
    **{
        name: "logins/test_provider.py, because it takes an identity provider"
        for name in ROWS
        if name.startswith(("provider.", "login.redirect.", "login.device."))
    },
    **{
        name: "logins/directory/test_people.py, because it takes a directory"
        for name in ROWS
        if name.startswith("directory.")
    },
}
NEED_A_PEER = {
    *(f"transfer.{verb}" for verb in ("start", "read", "limit", "pause", "resume", "cancel")),
    *("vm.migrate", "vm.migrate.plan", "cluster.rebalance", "cluster.rebalance.plan"),
    *("cluster.balancing.read", "cluster.balancing.set", "cluster.cpu.read", "cluster.cpu.set"),
    *("cluster.shutdown", "cluster.shutdown.plan", "cluster.shutdown.cancel"),
    *("node.drain", "node.drain.plan", "node.undrain", "node.remove"),
    *("vm.recover", "vm.name.release", "replica.clone", "replica.delete"),
}
NEED_A_SITE = {
    "site.protection.read",
    "site.copy.read",
    "site.protect",
    "site.unprotect",
    "site.rounds",
    "site.discard",
}
BACKUPS = {name for name in ROWS if name.startswith(("backup.", "saved."))}
"""They run restic, and have a test of their own."""


def _effects(plan: dict[str, Any] | None) -> list[tuple[str, ...]]:
    effects = plan["effects"] if plan else []
    # Only a dry run waits to learn where a new VM would be, and what it would get.
    effects = [one for one in effects if one["outcome"] != "begins"]
    return [(one["vm"], one["outcome"], one["kind"], one["subject"]) for one in effects]


class Rest:
    """Calls operations by name, with the lowest role that may, and validates each response."""

    def __init__(self, performed: list[Performed]) -> None:
        self.performed = performed
        self.succeeded: set[str] = set()
        self.refused: set[str] = set()
        self.document: dict[str, Any] = {}

    @asynccontextmanager
    async def at(self, node: Node) -> AsyncIterator[None]:
        self.document = self.document or await node.get("/openapi.json")
        await self._use(node)
        async with node.client() as self.client:
            yield

    async def _use(self, node: Node) -> None:
        self.node = node
        self.tokens = {
            one: await node.token(one) for one in (Role.VIEWER, Role.OPERATOR, Role.ADMIN)
        } | {Role.ANONYMOUS: "none"}

    def _bearer(self, row: Operation) -> dict[str, str]:
        return {"authorization": f"Bearer {self.tokens[RULES[row.action].role]}"}

    async def __call__(self, name: str, /, **fields: Any) -> Any:
        """Return the response of a call that must succeed."""
        if dry_run := DRY_RUNS.get(name):
            plan = await self._succeed(dry_run, fields)
            dry_run.answer_record().model_validate_json(json.dumps(plan))
            assert (plan["refusal"], plan["unknown"]) == (None, []), name
        response = await self._succeed(ROWS[name], fields)
        ROWS[name].answer_record().model_validate_json(json.dumps(response))
        if dry_run:
            assert _effects(response.get("plan")) == _effects(plan), name
        self.succeeded.add(name)
        return response

    async def task(self, name: str, /, **fields: Any) -> Any:
        """Return the result of a call's task, which must succeed."""
        task = await vm_layer.ended(self.node, (await self(name, **fields))["task"])
        assert task["state"] == "done", (name, task["error"])
        return (await self("task.read", task=task["id"]))["result"]

    async def cancelled(self, name: str, /, **fields: Any) -> None:
        """Make a call whose task waits behind a held one, and cancel it."""
        task = (await self(name, **fields))["task"]
        assert (await self("task.cancel", task=task["id"]))["state"] == "cancelled"

    async def fails(self, name: str, code: str, /, **fields: Any) -> None:
        if (dry_run := DRY_RUNS.get(name)) and code.endswith("not_found"):
            assert await self._error_code(dry_run, fields) == code, name
        elif dry_run:
            assert (await self._succeed(dry_run, fields))["refusal"]["code"] == code, name
        assert await self._error_code(ROWS[name], fields) == code, name
        self.refused.add(name)

    def assert_covered(self, names: set[str]) -> None:
        assert names - self.succeeded == self.refused == names & ONLY_BY_ERROR.keys()

    async def _send(self, row: Operation, fields: dict[str, Any]) -> Any:
        rest = {name: value for name, value in fields.items() if name not in row.path_fields}
        response = await self.client.request(
            row.method,
            row.path.format(**fields),
            headers=self._bearer(row),
            **{"json" if row.has_body else "params": rest},
        )
        check_response(self.document, response)
        assert response.headers["cache-control"] == "no-store"
        assert response.headers["x-content-type-options"] == "nosniff"
        assert len(response.headers["x-request-id"]) == 16
        return response

    async def _succeed(self, row: Operation, fields: dict[str, Any]) -> Any:
        response = await self._send(row, fields)
        assert response.status_code == row.status, (row.name, response.text)
        return response.json()

    async def _error_code(self, row: Operation, fields: dict[str, Any]) -> str:
        response = await self._send(row, fields)
        assert response.is_error, row.name
        return response.json()["code"]


class Grpc(Rest):
    """Each message must hold exactly the values that REST would have sent as JSON."""

    @asynccontextmanager
    async def at(self, node: Node) -> AsyncIterator[None]:
        await self._use(node)
        async with connected(node) as self.client:
            yield

    async def _send(self, row: Operation, fields: dict[str, Any]) -> Any:
        self.client.options["metadata"] = list(self._bearer(row).items())
        return await self.client.call(to_camel_case(row.name), **fields)

    async def _succeed(self, row: Operation, fields: dict[str, Any]) -> Any:
        message = await self._send(row, fields)
        assert self.performed[-1].operation.name == row.name
        plain = json.loads(json.dumps(self.performed[-1].response))
        assert_same(message, plain)
        return plain

    async def _error_code(self, row: Operation, fields: dict[str, Any]) -> str:
        _, _, trailers = await failure(self._send(row, fields))
        return trailers["novacron-code"]


def listing(call: Rest, *values: str) -> object:
    """By gRPC a list is wrapped, so that an empty one differs from none."""
    return {"values": values} if isinstance(call, Grpc) else values


async def lists(call: Rest, names: set[str]) -> None:
    """Call those of *names* that read and need no field."""
    for row in OPERATIONS:
        if row.name in names - ELSEWHERE.keys() and row.method == "GET" and not row.path_fields:
            await call(row.name)


async def the_node(call: Rest) -> None:
    for component in (await call("component.list"))["components"]:
        await call("component.read", name=component["name"])
    await call("health", depth="deep")
    ReportStore(call.node.directory).write(BootReport(call.node.view.report()))
    await call("boot.report", boot_id=call.node.view.boot_id)
    await call("configuration.read", key="api.port")
    for name in ("environment.refresh", "alert.test", "certificate.renew", "node.doctor"):
        await call(name)
    await call("alert.receiver.add", name="chat", kind="webhook", url="http://127.0.0.1:1/chat")
    assert [one["name"] for one in (await call("alert.receiver.list"))["receivers"]] == ["chat"]
    assert (await call("alert.test"))["receivers"][-1]["name"] == "chat"
    assert (await call("alert.receiver.read", receiver="Chat"))["kind"] == "webhook"
    await call("cluster.node.read", node=call.node.name)
    await call("alert.receiver.remove", receiver="chat")
    await call("log.list", level="warning", search="pool", limit=5)
    await call("node.cordon", reason="repairs")
    await call("node.uncordon")
    await call("ml.read", model="bandwidth")
    await vm_layer.ended(call.node, (await call("ml.train", model="lifetimes"))["task"])
    await call("ml.promote", model="lifetimes")
    await call.fails("ml.rollback", "ml.refused", model="lifetimes")


async def access(call: Rest) -> None:
    token = await call("token.create", name="backup", role="viewer", scope="node")
    assert (await call("token.rotate", id=token["id"]))["id"] == token["id"]
    assert token["id"] in {one["id"] for one in (await call("token.list"))["tokens"]}
    assert (await call("token.read", id=token["id"]))["name"] == "backup"
    assert (await call("token.revoke", id=token["id"]))["scope"] == "node"
    await call("join_token.create", node_name="node-b")


async def upload(node: Node, name: str, kind: str = "disk") -> None:
    data = os.urandom(32768) + (b"\1CD001\1" if kind == "iso" else b"").ljust(32768, b"\0")
    async with node.client() as client:
        path = f"/images/upload?name={name}&kind={kind}"
        await vm_layer.done(node, await client.put(path, content=data))


async def images_and_pools(call: Rest) -> None:
    for name in ("base", "spare", "other"):
        await upload(call.node, name)
    await call("image.read", image="base")
    await call("cluster.image.read", image="base")
    await call("image.delete", image="spare")
    await call("cluster.image.delete", image="other")
    # The node's own probe is the web server, and what it sends is no image.
    fetch = await call("image.import", url=f"{call.node.real.url}/livez", name="fetched")
    assert (await vm_layer.ended(call.node, fetch["task"]))["state"] == "failed"
    await call("task.read", task=fetch["task"]["id"])
    assert (await call("pool.read", pool="fast"))["name"] == "fast"
    await call("pool.accept", pool="local")
    [lost] = [one for one in (await call("pool.list"))["pools"] if one["name"] == "lost"]
    Path(lost["path"]).rename(lost["path"] + "-away")
    assert (await call("pool.give_up", pool="lost"))["given_up"]
    await call("pool.check")
    ceph = {"rbd_pool": "vms", "ceph_config": "", "keyring": ""}
    await call.fails("pool.add", "vm.invalid", name="ceph", **ceph)
    assert await call._error_code(ROWS["pool.remove"], {"pool": "ceph"}) == "vm.not_found"
    (shared := Path(lost["path"] + "-shared")).mkdir()
    assert (await call("pool.add_shared", name="nfs", path=str(shared)))["state"] == "available"
    await call("pool.remove", pool="nfs")
    await call.fails("pool.unlock", "vm.invalid", pool="local", lost_node="b", node_is_off=True)


async def people(call: Rest) -> None:
    password, own = "correct horse battery", {"user": "ada", "project": "default"}
    await call("user.add", name="ada", password=password, totp_secret="A" * 32)
    await call("user.reset", user="ada", totp_secret="")
    await call("user.edit", user="ada", role="viewer")
    await call("grant.set", **own, role="operator")
    await call("group.map", group="Night shift", role="viewer", project="default")
    assert (await call("grant.read", **own))["role"] == "operator"
    assert (await call("group.read", group="Night shift"))["grants"]
    viewer = call.tokens[Role.VIEWER]
    call.tokens[Role.VIEWER] = (await call("login.password", user="ada", password=password))[
        "token"
    ]
    await call("account.change", password=password, totp_secret="B" * 32)
    await lists(call, {"whoami", "account.read", "login.list", "user.list", "group.list"})
    made = await call("account.token.create", project="default", name="ci", role="viewer")
    assert (await call("account.token.read", id=made["id"]))["name"] == "ci"
    assert (await call("token.read", id=made["id"]))["owner"] == "ada"
    assert (await call("login.read", id="current"))["user"] == "ada"
    await call("account.token.rotate", id=made["id"])
    assert [one["id"] for one in (await call("account.token.list"))["tokens"]] == [made["id"]]
    assert len((await call("user.token.list", user="ada"))["tokens"]) == 1
    await call("account.token.revoke", id=made["id"])
    assert (await call("user.token.revoke", user="ada"))["tokens"] == []
    await call("login.revoke", id="current")
    call.tokens[Role.VIEWER] = viewer
    await call("user.read", user="ada")
    await call("group.unmap", group="Night shift")
    await call("grant.remove", **own)
    await call("user.remove", user="ada")


async def projects(call: Rest) -> None:
    await call(
        "project.create",
        name="shop",
        cpus=4,
        pools=listing(call, "local"),
        allows=listing(call, "ports"),
    )
    edited = await call("project.edit", project="shop", cpus=-1, vms=0)
    assert (edited["pools"], edited["allows"]) == (["local"], ["ports"])
    revoked = await call("project.edit", project="shop", allows=listing(call))
    assert (revoked["pools"], revoked["allows"]) == (["local"], [])
    assert (edited["quota"].get("cpus"), edited["quota"]["vms"]) == (None, 0)
    await call("project.read", project="shop")
    await call("project.list")
    await call("project.members", project="shop")
    await call("project.rename", project="shop", name="store")
    await call("project.delete", project="store")


async def sites(call: Rest) -> None:
    invitation = await call("site.add", name="dr", storage_bytes=MIB)
    await call.fails("site.join", "vm.conflict", name="self", token=invitation["token"])
    assert (await call("site.edit", site="dr", may_start=True))["grants"]["may_start"]
    for name in ("site.test", "site.switch", "site.promote"):
        await call.fails(name, "vm.not_found", site="dr", tags=["none"])
    for name in ("site.migrate", "site.migrate.plan"):
        await call.fails(name, "vm.not_found", vm="none", site="dr")
    await call("site.read", site="dr")
    await call("site.list")
    await call("site.revoke", site="dr")


async def vms(call: Rest) -> None:
    web = SMALL_VM | {"name": "web", "image": "base"}
    await call("vm.create.plan", **web)
    await call("vm.import.plan", descriptor="name: db\nsata0: local:vm-100-disk-0")
    await call.task("vm.create", **web)
    assert (await call("plan.vm.replace", vm="web", **web))["refusal"] is None
    steps = [{"method": "PATCH", "path": "/vms/web", "body": {"cpus": 2}}]
    assert (await call("plan.sequence", steps=steps))["plans"][0]["refusal"] is None
    id = (await call("vm.edit", vm="web", cpus=2))["id"]
    await call.task("vm.snapshot", vm="web", name="before")
    assert (await call("vm.snapshot.read", vm="web", snapshot="before"))["current"]
    await call.task("vm.restore", vm="web", snapshot="before")
    await call.task("vm.revert", vm="web", snapshot="before")
    for name in ("vm.read", "vm.log", "vm.cloud_init", "vm.usage", "vm.place"):
        await call(name, vm="web")
    await call("vm.usage", vm="web", span="year")
    await call("usage.list")
    await call("cluster.usage.list")
    await call.task("vm.snapshot.delete", vm="web", snapshot="before")
    await call.task("vm.clone", vm="web", name="web-2", start=False)
    await call.task("image.create", vm="web-2", name="template")
    assert (await call("image.read", image="template"))["defaults"]["firmware"] == "bios"
    await call("image.delete", image="template")
    await call.task("vm.delete", vm="web-2")
    await call.task("vm.stop", vm="web")
    await call("vm.exec", vm="web", command=["echo", "hello"])
    held = await HeldTask.start(call.node, [id])
    for name in ("vm.start", "vm.restart"):
        await call.cancelled(name, vm="web")
    await held.finish()
    for name in ("vm.pause", "vm.resume"):
        await call.fails(name, "vm.conflict", vm="web")


async def disks_and_trash(call: Rest) -> None:
    disk = {"vm": "web", "disk": "data"}
    await call.task("vm.disk.add", vm="web", name="data", size_bytes=MIB)
    await call.task("vm.disk.resize", **disk, size_bytes=2 * MIB)
    await call.task("vm.disk.limit", **disk, limit_iops=100)
    assert (await call("vm.disk.read", **disk))["limit_iops"] == 100
    await call.task("vm.disk.move", **disk, pool="fast")
    await upload(call.node, "installer", "iso")
    await call.task("vm.cdrom.change", vm="web", drive="cdrom", iso="installer")
    await call("vm.read", vm="web")
    await call.task("vm.disk.remove", **disk)
    for name in ("one", "two"):
        await vm_layer.add_disk_with_data(call.node, name)
        await call.task("vm.disk.remove", vm="web", disk=name)
    first, last = (await call("trash.list"))["entries"]
    assert (await call("trash.read", entry=last["id"]))["disks"] == ["two"]
    await call.task("trash.restore", entry=last["id"])
    await call("cluster.trash.list")
    await call("vm.name.history")
    await call("cluster.vm.check")
    await call("cluster.api_addresses")
    await call.task("trash.purge", entry=first["id"])
    await call.task("vm.firmware.change", vm="web", firmware="uefi")
    [earlier] = (await call("trash.list"))["entries"]
    await call.task("trash.purge", entry=earlier["id"])
    await call.task("vm.rebuild", vm="web", image="base", kernel="", user_data="#!/bin/sh\n")
    [root] = (await call("trash.list"))["entries"]
    await call.task("trash.restore", entry=root["id"])
    [rebuilt] = (await call("trash.list"))["entries"]
    await call.task("trash.purge", entry=rebuilt["id"])


async def networks(call: Rest) -> None:
    await call("network.create.plan", name="lan", bridge="br0")
    await call("network.create", name="lan", bridge="br0")
    await call("network.edit", network="lan", default=True)
    await call.task("vm.nic.add", vm="web", network="lan", mac="52:54:00:00:00:01")
    nic = {"vm": "web", "nic": "52:54:00:00:00:01"}
    await call("vm.nic.edit", **nic, limit_bits_per_second=10**8)
    await call("vm.firewall.add", vm="web", traffic="tcp:22")
    assert (await call("vm.nic.read", **nic))["limit_bits_per_second"] == 10**8
    rule_id = (await call("vm.firewall.add", vm="web", traffic="tcp:80"))["rule_id"]
    assert (await call("vm.firewall.rule.read", vm="web", rule_id=rule_id))["number"] == 2
    await call("vm.firewall.rule.remove", vm="web", rule_id=rule_id)
    await call("vm.firewall.edit", vm="web", outbound="deny")
    await call("vm.firewall.read", vm="web")
    await call("vm.firewall.remove", vm="web", rule=1)
    await call("network.read", network="lan")
    await call("network.list")
    await call("vm.firewall.edit", vm="web", reset=True)
    await call.task("vm.nic.remove", **nic)
    await call("network.delete", network="lan")


async def addresses(call: Rest) -> None:
    await call("cluster.data_network.set", subnet="127.0.0.0/8")
    await call("cluster.data_network.remove")
    await call("node.address.set", address="127.0.0.2", force=True)
    await call("node.address.remove")


async def the_cluster_state(call: Rest) -> None:
    backup = await call("cluster.backup")
    uploaded = await call("cluster.upload_backup", data=backup["data"])
    await call("cluster.restore", id=uploaded["id"])
    await call.task("cluster.scrub")


async def transfers(call: Rest) -> None:
    file = trio.Path(call.node.directory.root / "transfers/a")
    await file.write_bytes(os.urandom(4 * MIB))
    id = (await call("transfer.start", **request(paths=[str(file)], limit_bps=SLOW_BPS)))["id"]
    await call("transfer.limit", id=id, limit_bps=2 * SLOW_BPS)
    while not (await call("link.list"))["links"]:
        await trio.sleep(0.05)
    for verb in ("read", "pause", "resume", "cancel"):
        await call(f"transfer.{verb}", id=id)


async def moves(call: Rest, pair: Pair) -> None:
    await vm_layer.create_vm(pair.a)
    await call("vm.migrate.plan", vm="web", to="b")
    await call("vm.place", vm="web")
    await call("node.drain.plan")
    await call.task("vm.migrate", vm="web", to="b")
    await call("cluster.rebalance.plan")
    await call("cluster.balancing.set", enabled=False)
    await call("cluster.balancing.read")
    await call("cluster.cpu.set", cap="")
    await call("cluster.cpu.read")
    for name in ("cluster.rebalance", "node.drain", "node.undrain"):
        await call.task(name)
    await call.fails("replica.clone", "vm.not_found", replica="web", name="copy")
    await call.fails("replica.delete", "vm.not_found", replica="web")


async def a_lost_node(call: Rest, pair: Pair) -> None:
    await pair.b.real.stop()
    await lists(call, {name for name in ROWS if name.startswith("cluster.")})
    await call.fails("vm.recover", "vm.conflict", name="web")
    await call("vm.name.release", name="web")
    assert [one["node"] for one in (await call("cluster.shutdown.plan"))["unreachable"]] == ["b"]
    assert [one["node"] for one in (await call("cluster.shutdown.cancel"))["unreachable"]] == ["b"]
    await call("node.remove", node="b")
    await call("cluster.shutdown")
    assert await pair.a.real.wait_stopped() == 0


@pytest.fixture(params=[Rest, Grpc])
def call(request: pytest.FixtureRequest, performed: list[Performed]) -> Rest:
    return request.param(performed)


async def test_every_operation_of_one_node_answers_as_declared(
    call: Rest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, guest: Guest
) -> None:
    async def deliver(webhook: Webhook, alerts: object) -> None:
        """Sends nothing."""

    monkeypatch.setattr(Webhook, "_deliver_alerts", deliver)
    monkeypatch.setenv("HOOK", "http://127.0.0.1:1/")
    for pool in ("fast", "lost"):
        (tmp_path / pool).mkdir()
    settings = {
        "vm.pools": {pool: str(tmp_path / pool) for pool in ("fast", "lost")},
        "monitoring.alerts.webhook": "env:HOOK",
        "system.log_file": True,
    }
    async with running(tmp_path / "alone", settings) as node, call.at(node):
        for part in (the_node, access, images_and_pools, vms, disks_and_trash, networks):
            await part(call)
        await projects(call)
        await sites(call)
        await people(call)
        await addresses(call)
        await the_cluster_state(call)
        await lists(call, ROWS.keys() - BACKUPS)
    call.assert_covered(ROWS.keys() - BACKUPS - NEED_A_PEER - NEED_A_SITE - ELSEWHERE.keys())


async def test_every_operation_between_nodes_answers_as_declared(call: Rest, pair: Pair) -> None:
    async with call.at(pair.a):
        await transfers(call)
        await moves(call, pair)
        # These nodes keep no log file.
        await lists(call, ROWS.keys() - BACKUPS - {"interface.read", "log.list"})
        await a_lost_node(call, pair)
    call.assert_covered(NEED_A_PEER)


@pytest.mark.slow
async def test_every_operation_between_sites_answers_as_declared(
    call: Rest, tmp_path: Path
) -> None:
    async with paired_sites(tmp_path) as ([main], [dr]):
        async with call.at(Node(main.real)):
            await call.task("vm.create", **SMALL_VM | {"name": "web"})
            await call("site.protect", site="dr", vms=["web"])
            cluster = dr.real[Orchestration].context.cluster
            await until(
                lambda: any(one.rounds for one in cluster.view(COPIES).values()), every=0.05
            )
            assert (await call("site.rounds", source="web"))["rounds"]
            await call("site.status")
            assert (await call("site.protection.read", site="dr", protection="web"))["vms"] == [
                "web"
            ]
            assert (await call("site.copy.read", source="web"))["sent"]["name"] == "web"
            await call("site.unprotect", site="dr", vms=["web"])
        async with call.at(Node(dr.real)):
            await call("site.status")
            assert (await call("site.copy.read", source="web"))["held"]["name"] == "web"
            await call("site.discard", source="web")
    call.assert_covered(NEED_A_SITE)


def test_each_response_record_is_validated_by_some_success() -> None:
    succeeding = {row.answer for row in OPERATIONS if row.name not in ONLY_BY_ERROR}
    assert {ROWS[name].answer for name in ONLY_BY_ERROR} <= succeeding


@pytest.mark.slow
async def test_every_backup_operation_answers_as_declared(
    call: Rest, node: Node, web: Vm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    isolate_restic(tmp_path, monkeypatch)
    location = str(quick_repository(tmp_path / "vault"))
    on_web = {"vm": "web", "target": "vault"}
    not_soon = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    async with call.at(node):
        await call("backup.target.add", name="vault", location=location, password=PASSWORD)
        await call("backup.schedule.set", name="nightly", target="vault", at=not_soon, all=True)
        await call.task("backup.create", **on_web)
        await lists(call, BACKUPS)
        [backup] = (await call("backup.list", target="vault"))["backups"]
        assert await call("backup.read", target="vault", backup=backup["id"]) == backup
        assert (await call("backup.target.read", target="vault"))["location"] == location
        assert (await call("backup.schedule.read", schedule="nightly"))["at"] == not_soon
        await call.task("backup.verify", target="vault", source="web", boot=False)
        await call.task("backup.restore", target="vault", source="web", name="restored")
        await call.task("backup.restore_all", target="vault")
        await call.task("backup.replace", **on_web)
        await call.fails("backup.attach", "vm.conflict", **on_web)
        await call.task("backup.detach", vm="web")
        await call("project.edit", project="default", allows=listing(call, "delete-backups"))
        given = await call("backup.give", target="vault", source=backup["id"], to="default")
        assert given["vms"] == ["web"]
        await call.task("vm.snapshot", vm="web", name="monday")
        with stand_in_readers():
            saved = {"vm": "web", "snapshot": "monday"}
            assert (await call("saved.volumes", **saved, wait=20))["volumes"]
            assert (await call("saved.folder", **saved, volume="root"))["entries"]
        await call.task("backup.delete", target="vault", backup=backup["id"])
        await call.task("backup.target.prune", target="vault")
        await call.task("backup.target.unlock", target="vault")
        assert (await call("backup.schedule.pause", schedule="nightly"))["paused"]
        assert not (await call("backup.schedule.resume", schedule="nightly"))["paused"]
        await call("backup.schedule.delete", schedule="nightly")
        await call("backup.target.remove", target="vault")
    call.assert_covered(BACKUPS)
