"""One of everything that a project can have, made so that it is recognised in any response."""

from __future__ import annotations

import json
import re
import time
from dataclasses import dataclass, field
from typing import Any

import httpx
import trio

from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.sites.protection.records import PROTECTIONS, Protection
from novacron.orchestration.sites.protection.selection import DEFAULT_POLICY
from novacron.parsing.project_names import DEFAULT_PROJECT, full_name
from novacron.vm.storage.volumes import INDEX_SUFFIX
from tests.api.logins.people import PASSWORD
from tests.api.nodes import Pair
from tests.api.projects.teams import Json, add_project, call
from tests.api.vm_layer import MIB, create_vm, done, parts
from tests.waiting import until

TARGET = "vault"


@dataclass(frozen=True)
class Thing:
    """A resource's short name, if it has one, and all that identifies it without a name."""

    name: str = ""
    ids: tuple[str, ...] = ()


@dataclass
class Holding:
    """What a project has on node b, with a replica on node a. Every name contains *word*."""

    project: str
    word: str
    things: dict[str, Thing] = field(default_factory=dict)
    addresses: list[str] = field(default_factory=list)
    secrets: list[str] = field(default_factory=list)
    """A token of the project, and the login of a person with a grant in it."""
    archive: bytes = b""

    def full(self, thing: str) -> str:
        return full_name(self.project, self.things[thing].name)

    def id(self, thing: str) -> str:
        return self.things[thing].ids[0]

    @property
    def markers(self) -> re.Pattern[str]:
        """Matches whatever only this project's members may know, in lower case."""
        words = {self.word, self.project, *self.addresses} - {DEFAULT_PROJECT}
        ids = (id[:8] for thing in self.things.values() for id in thing.ids if ":" not in id)
        pattern = rf"{'|'.join(map(re.escape, words))}|(?<![0-9a-f.])(?:{'|'.join(ids)})"
        return re.compile(pattern)


async def furnish(pair: Pair, project: str, word: str, number: int) -> Holding:
    """Create *project* and its resources. *number* keeps its addresses apart from the others'."""
    held, name = Holding(project, word), full_name(project, word)
    if project != DEFAULT_PROJECT:
        await add_project(project, pair.a, pair.b, allows=["bridges"], description=word)
    subnet = f"198.18.{number}."
    lan = {"name": name, "bridge": "br0", "vlan": number, "subnets": [f"{subnet}0/24"]}
    await call(pair.a, "POST", "/networks", lan)
    await until(lambda: name in pair.b.real[Orchestration].context.cluster.view(NETWORKS))
    held.things["network"] = Thing(word)
    held.addresses.append(subnet)
    await add_images(pair, held)
    await _add_vms(pair, held, subnet)
    await _add_copies(pair, held)
    await _add_members(pair, held)
    return held


async def at_rest(pair: Pair) -> None:
    """Wait for all tasks, such as the one that cleans up after an export."""
    await until(lambda: not any([*parts(node).tasks.list("active")] for node in (pair.a, pair.b)))


async def add_images(pair: Pair, held: Holding) -> None:
    """Upload those that node b lacks."""
    async with pair.b.client() as client:
        for kind, short in (("disk", ""), ("iso", "-iso"), ("boot", "-boot")):
            name = full_name(held.project, held.word + short)
            if (await client.get(f"/images/{name}")).is_success:
                continue
            content = name.encode().ljust(32768, b"\0") + b"\1CD001\1" * (kind == "iso")
            upload = f"/images/upload?name={name}&kind={kind}"
            await done(pair.b, await client.put(upload, content=content.ljust(65536, b"\0")))
            image = await pair.b.get(f"/images/{name}")
            held.things[f"{kind} image"] = Thing(held.word + short, (image["id"], image["sha256"]))


async def _add_vms(pair: Pair, held: Holding, subnet: str) -> None:
    b, word, name = pair.b, held.word, held.full("network")
    await create_vm(b, f"{name}-sql", nics=[{"network": name, "ips": [f"{subnet}3"]}])
    other = await call(b, "PATCH", f"/vms/{name}-sql", {"name": f"{name}-db"})
    vm = await create_vm(
        b,
        name,
        image=name,
        iso=held.full("iso image"),
        nics=[{"network": name, "ips": [f"{subnet}2"]}],
        after=[other["name"]],
        user_data=f"#cloud-config\npackages: [{word}]\n",
    )
    macs = [one["nics"][0]["mac"] for one in (vm, other)]
    held.addresses += macs
    for peer in (other["name"], f"network:{name}"):
        await call(b, "POST", f"/vms/{name}/firewall/rules", {"traffic": "icmp", "peer": peer})
    part = f"my-{word}"
    await call(b, "POST", f"/vms/{name}/disks", {"name": part, "size_bytes": MIB})
    task = await call(b, "POST", f"/vms/{name}/snapshots", {"name": part})
    held.things |= {
        "vm": Thing(word, (vm["id"],)),
        "other vm": Thing(f"{word}-db", (other["id"],)),
        "disk and snapshot": Thing(part),
        "nic": Thing(word, (macs[0],)),
        "task": Thing("", (task["id"],)),
    }


async def _add_copies(pair: Pair, held: Holding) -> None:
    a, b, name = pair.a, pair.b, held.full("vm")
    await create_vm(b, f"{name}-old", nics=[{"network": name}])
    await call(b, "DELETE", f"/vms/{name}-old?trash=true")
    [entry] = [one for one in (await b.get("/trash"))["entries"] if one["vm"] == f"{name}-old"]
    held.things["entry"] = Thing("", (entry["id"],))
    backup = await call(b, "POST", f"/vms/{name}/backups", {"target": TARGET})
    held.things["backup"] = Thing("", (backup["result"]["backup"]["id"],))
    not_soon = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    schedule = {"name": name, "target": TARGET, "at": not_soon, "vms": [name]}
    await call(a, "POST", "/backup-schedules", schedule)
    async with b.client() as client:
        held.archive = (await client.get(f"/vms/{name}/export")).content
    await at_rest(pair)
    await call(b, "PATCH", f"/vms/{name}", {"replicate_seconds": 86400})


async def protect(pair: Pair, held: Holding) -> None:
    """Have the VM listed in the status of sites. The pairing is revoked, so nothing is dialled."""
    collections = await pair.b.real[Orchestration].context.cluster.start()
    pairing = Pairing(name="dr", id="pairing", state="revoked")
    vms = {held.id("vm"): held.full("vm")}
    protection = Protection(
        name=held.word, pairing=pairing.id, vms=vms, policy=DEFAULT_POLICY, created_at=0
    )
    await collections.update(PAIRINGS, pairing.name, lambda old: pairing)
    await collections.update(PROTECTIONS, protection.key, lambda old: protection)


async def until_replicated(pair: Pair, held: Holding) -> None:
    while not ((await pair.b.get(f"/vms/{held.id('vm')}"))["replica"] or {}).get("copied_at"):
        await trio.sleep(0.1)


async def _add_members(pair: Pair, held: Holding) -> None:
    a, word = pair.a, held.word
    resources = [f"project:{held.project}"]
    body = {"name": word, "role": "operator", "resources": resources, "scope": "cluster"}
    token = await call(a, "POST", "/tokens", body)
    await call(a, "POST", "/users", {"name": word, "password": PASSWORD})
    await call(a, "POST", f"/users/{word}/grants", {"project": held.project, "role": "operator"})
    proof = {"user": word, "password": PASSWORD}
    used, spare = [await call(a, "POST", "/login/password", proof) for _ in range(2)]
    mine = {"project": held.project, "name": word, "role": "viewer"}
    async with a.client() as client:
        bearer = {"authorization": f"Bearer {used['token']}"}
        own = (await client.post("/account/tokens", json=mine, headers=bearer)).json()
    held.things["own token"] = Thing("", (own["id"],))
    held.secrets = [token["secret"], used["token"]]
    held.things |= {"token": Thing("", (token["id"],)), "login": Thing("", (spare["login"]["id"],))}


_LISTS = {
    "/nodes/b/vms": "vms",
    "/nodes/a/vms": "vms",
    "/nodes/b/images": "images",
    "/nodes/a/images": "images",
    "/nodes/b/tasks": "tasks",
    "/nodes/a/tasks": "tasks",
    "/nodes/b/trash": "entries",
    "/nodes/a/replicas": "replicas",
    "/networks": "networks",
    "/backup-schedules": "schedules",
    f"/backup-targets/{TARGET}/backups": "backups",
    "/tokens": "tokens",
}
_CHANGING = {"promises", "last_used_at", "expires_at", "possible_loss_seconds", "nodes"}
"""Fields that change without a call."""


async def state_of(pair: Pair, held: Holding) -> dict[str, Any]:
    """Return what the administrator sees of a project, and the size and time of its files."""
    await at_rest(pair)
    found: dict[str, Any] = {}
    paths = (
        *_LISTS,
        *(f"/vms/{held.word}{part}" for part in ("", "/firewall", "/cloud-init")),
        *(f"/projects/{held.project}", f"/users/{held.word}", f"/logins?user={held.word}"),
    )
    async with pair.a.client() as client:
        for path in paths:
            response = await client.get(path, headers={"Novacron-Project": held.project})
            found[path] = _lasting(response, _LISTS.get(path))
    ids = [id for thing in held.things.values() for id in thing.ids]
    for node in (pair.a, pair.b):
        for file in (node.directory.root / "vm/pool").rglob("*"):
            # An image's index is written in the background.
            if (
                any(id in str(file) for id in ids)
                and file.suffix != INDEX_SUFFIX
                and file.is_file()
            ):
                found[str(file)] = file.stat().st_size, file.stat().st_mtime_ns
    return found


def _lasting(response: httpx.Response, key: str | None) -> Any:
    def without_changing(pairs: list[tuple[str, Any]]) -> Json:
        return {name: value for name, value in pairs if name not in _CHANGING}

    assert response.is_success, response.text
    document = json.loads(response.text, object_pairs_hook=without_changing)
    return document[key] if key else document
