"""All that one site says and stores, beside what the model expects."""

from __future__ import annotations

import re
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

from tests.model.disk_bytes import Reader
from tests.model.life.contents import disk_files, latest_round
from tests.model.life.model import GUEST_PORT, IMAGES, PROJECTS, TAG, TARGET, USER, Site, Vm, short
from tests.model.life.promises import KINDS, promises
from tests.model.life.world import ADMIN, LifeHost, World
from tests.model.nodes import ApiError

TAKEOVER_ALERT_SECONDS = 900
NOTABLE_SECONDS = 4
"""A difference that goes only after this time is printed."""
ALERTS = "NovaCronVm", "NovaCronBackup", "NovaCronSite", "NovaCronReplica"
"""The others are about the host, which the model shares with other programs."""
SLOW_ALERTS = {
    f"NovaCron{n}" for n in ("VmExposed", "VmUnfenced", "VmPromiseBroken", "ReplicaMissing")
}
"""They may lag for a minute. The promises that they are about are compared at once."""
Differences = Iterator[str]


def differ(what: str, found: Iterable[Any], expected: Iterable[Any]) -> Differences:
    """Compare rows in any order. One that is there twice is a difference."""
    has, wants = Counter(map(repr, found)), Counter(map(repr, expected))
    yield from (f"{what}: unexpected {row}" for row in has - wants)
    yield from (f"{what}: missing {row}" for row in wants - has)


def columns(rows: Iterable[Any], names: str) -> list[tuple[Any, ...]]:
    return [tuple(row[name] for name in names.split()) for row in rows]


def _sorted(mapping: dict[str, Any]) -> list[tuple[str, Any]]:
    return sorted(mapping.items())


def _settings(vm: Vm, view: Any) -> Differences:
    expected: dict[str, Any] = asdict(vm.settings)
    expected |= {key: [r.name] if (r := vm.references.get(key)) else [] for key in KINDS}
    found = {key: view[key] for key in expected}
    found["replicate_seconds"] = found["replicate_seconds"] or 0
    found["nics"] = [(nic["network"] or USER, nic["mac"]) for nic in view["nics"]]
    expected["nics"] = [(nic.network, nic.mac) for nic in vm.nics]
    found["ports"] = [port["host_port"] for port in view["publish"]]
    expected["ports"] = [vm.nic.port] if vm.nic.port else []
    found["snapshots"] = [snapshot["name"] for snapshot in view["snapshots"]]
    expected["snapshots"] = [*vm.snapshots]
    yield from differ(f"settings of {vm.name}", found.items(), expected.items())
    yield from differ(
        f"what holds for {vm.name}",
        [*columns(view["promises"], "kind subject holds"), *view["unchecked"]],
        [promise[:3] for promise in promises(vm)],
    )


def _absent(host: LifeHost, name: str) -> Differences:
    try:
        yield f"vm show {name}: the name of a deleted VM means {host.get(f'vms/{name}')['name']}"
    except ApiError as exc:
        if exc.code != "vm.not_found":
            raise


class Comparison:
    def __init__(self, world: World, site: Site) -> None:
        self._world, self._site, self._cluster = world, site, world.sites[site.name]
        self._vms = site.vms.values()
        self._pairings = dict(columns(self._cluster.first.get("sites")["sites"], "name id"))
        self._listed: set[str] = set()
        self._unowned: set[str] = set()

    def parts(self) -> list[Callable[[LifeHost], Differences]]:
        """Rounds and tasks come first, since files change until they have ended."""
        return [
            *(self.copies, self.tasks, self.vms, self.names, self.counts, self.projects),
            *(self.members, self.trash, self.schedules, self.backups, self.backups_by_name),
            *(self.former_names, self.firewalls, self.alerts, self.disks, self.bindings),
        ]

    def records(self) -> list[Callable[[LifeHost], Differences]]:
        """The parts that a dry run would upset if it made its change."""
        return [self.tasks, self.vms, self.names, self.trash, self.schedules, self.projects]

    def tasks(self, host: LifeHost) -> Differences:
        listed = host.get("cluster/tasks?state=active")
        return differ("tasks", columns(listed["tasks"] + listed["elsewhere"], "kind subject"), [])

    def vms(self, host: LifeHost, lost: str = "") -> Differences:
        listed = host.get("cluster/vms")
        states = {vm.id: "unknown" if vm.node == lost else "stopped" for vm in self._vms}
        return differ(
            "vm list",
            columns(listed["vms"] + listed["elsewhere"], "id name node state tags managed_by"),
            [(v.id, v.name, v.node, states[v.id], [*v.tags], v.managed_by) for v in self._vms],
        )

    def names(self, host: LifeHost) -> Differences:
        """A name that begins another VM's id is also tried on that VM's node."""
        for vm in self._vms:
            rivals = [other.node for other in self._vms if other.id.startswith(short(vm.name))]
            for node in {host.name, *rivals}:
                view = self._world.hosts[node].get(f"vms/{vm.name}")
                disks = (disk for disk in view["disks"] if disk["kind"] == "disk")
                found = view["id"], sorted(columns(disks, "name pool"))
                yield from differ(f"vm show {vm.name}", [found], [(vm.id, _sorted(vm.pools))])
                yield from _settings(vm, view)
        for name in self._site.past_names - {vm.name for vm in self._vms}:
            if any(vm.id.startswith(short(name)) for vm in self._vms):
                yield from _absent(host, name)

    def bindings(self, host: LifeHost) -> Differences:
        """Until a name is bound to the VM that it means, it would not follow a rename."""
        for vm in self._vms:
            if others := {other.name: other.id for key in KINDS if (other := vm.related(key))}:
                bound = self._world.hosts[vm.node].records("machine")[vm.id]["related_ids"]
                found = [(name, bound.get(name)) for name in others]
                yield from differ(f"the references of {vm.name}", found, others.items())

    def former_names(self, host: LifeHost) -> Differences:
        known = (*self._vms, *(vm for vm, _ in self._site.away.values()))
        return differ(
            "former names",
            columns(host.get("cluster/former-vm-names")["names"], "name vm vm_id"),
            [(name, vm.name, vm.id) for vm in known for name in vm.former_names],
        )

    def counts(self, host: LifeHost, taken: tuple[str, Vm] | None = None) -> Differences:
        """*taken* is a node that is off, and the VM that has failed over from it."""
        counts = Counter(vm.node for vm in self._vms)
        moved = {taken[0]: {taken[1].name: taken[1].node}} if taken else {}
        return differ(
            "nodes",
            columns(host.get("cluster/nodes")["nodes"], "name vms taken_vms"),
            [(n, {"running": 0, "all": counts[n]}, moved.get(n, {})) for n in self._site.nodes],
        )

    def projects(self, host: LifeHost) -> Differences:
        counts, rows = Counter(vm.project for vm in self._vms), host.get("projects")["projects"]
        return differ(
            "project list",
            [(r["name"], r["used"]["vms"], sorted(r["images"]), r["reservations"]) for r in rows],
            [
                (name, counts[name], sorted(shared), [])
                for name, shared in self._site.shares.items()
            ],
        )

    def members(self, host: LifeHost) -> Differences:
        for project in PROJECTS:
            listed = host.get("cluster/vms", project)
            yield from differ(
                f"vm list of {project}",
                columns(listed["vms"] + listed["elsewhere"], "id name"),
                [(vm.id, vm.name) for vm in self._vms if vm.project == project],
            )
            yield from differ(
                f"image list of {project}",
                [image["name"] for image in host.get("cluster/images", project)["images"]],
                [image for image in IMAGES if self._site.may_use(project, image)],
            )
            foreign = (
                task
                for task in host.get("tasks", project)["tasks"]
                if task["created_at"] < self._site.founded[project]
                or not task["subject"].startswith(f"{project}_")
            )
            yield from differ(f"task list of {project}", columns(foreign, "kind subject"), [])

    def trash(self, host: LifeHost) -> Differences:
        return differ(
            "trash list",
            columns(host.get("cluster/trash")["entries"], "vm_id vm node reason"),
            [(kept.vm.id, kept.vm.name, kept.vm.node, kept.reason) for kept in self._site.trash],
        )

    def firewalls(self, host: LifeHost) -> Differences:
        """A rule shows the present name of its peer, and a note says if that has left."""
        for vm in (vm for vm in self._vms if vm.nic.network != USER):
            view = host.get(f"vms/{vm.name}/firewall")
            notes = "".join(re.findall(r"site \w+ runs|was restored", str(view["notes"])))
            found = [(rule["peer"].split()[0], notes) for rule in view["rules"]]
            expected = [self._peer(vm.peer)] if vm.peer else []
            yield from differ(f"vm firewall {vm.name}", found, expected)
            rules = columns(view["effective"], "action direction traffic peer")
            is_open = (
                view["inbound"] == "allow" or ("allow", "in", f"tcp:{GUEST_PORT}", None) in rules
            )
            if vm.nic.port and is_open == vm.nic.is_closed:
                yield f"vm firewall {vm.name}: its port is {'open' if is_open else 'closed'}"

    def _peer(self, peer: Vm) -> tuple[str, str]:
        site = self._site
        if peer.id in site.vms:
            return site.vms[peer.id].name, ""
        if peer.id in site.away:
            return site.away[peer.id][0].name, f"site {site.away[peer.id][1]} runs"
        successor = site.successor(peer.id, peer.name)
        return (successor.name, "was restored") if successor else (peer.name, "")

    def alerts(self, host: LifeHost) -> Differences:
        rows = [a for a in host.get("cluster/alerts")["alerts"] if a["name"].startswith(ALERTS)]
        rows = [row for row in rows if row["name"] not in SLOW_ALERTS]
        since = time.time() - TAKEOVER_ALERT_SECONDS
        return differ(
            "alerts",
            [(row["name"], row["labels"].get("vm"), row["node"]) for row in rows],
            [("NovaCronVmTakenOver", vm.name, vm.node) for vm in self._vms if vm.taken_at > since],
        )

    def disks(self, host: LifeHost) -> Differences:
        reader = Reader(Path)
        found = [
            (id, owner.name, name, reader.content(file))
            for owner in self._cluster.hosts
            for id, files in disk_files(owner).items()
            for name, file in files.items()
        ]
        expected = [(vm.id, vm.node, *disk) for vm in self._vms for disk in vm.disks.items()]
        return differ("bytes of the disks", found, expected)

    # --- Backups -----------------------------------------------------------------------------------

    def schedules(self, host: LifeHost) -> Differences:
        site, rows = self._site, host.get("backup-schedules")["schedules"]
        known = (*self._vms, *site.listed_away)
        named = sorted({vm.name for vm in known if vm.id in site.scheduled})
        expected = [
            (name, named if name == "named" else [], name in site.paused)
            for name in site.all_schedules
        ]
        return differ("backup schedule", columns(rows, "name vms paused"), expected)

    def backups(self, host: LifeHost) -> Differences:
        site, status = self._site, host.get("backup-status")
        last = {vm.id: backup.id for vm in self._vms if (backup := site.last_backup(vm))}
        found, expected = [], []
        for row in status["vms"]:
            good = next((target["last_good_backup"] for target in row["targets"]), None)
            found.append((*columns([row], "id name node state schedules")[0], good and good["id"]))
        for vm in self._vms:
            schedules = site.schedules(vm)
            state = "no backup" if vm.id not in last else "ok" if schedules else "unscheduled"
            expected.append((vm.id, vm.name, vm.node, state, schedules, last.get(vm.id)))
        yield from differ("backup status", found, expected)
        yield from differ(
            "backup status --check",
            [(status["ok"], status["problems"], [row["backups"] for row in status["targets"]])],
            [(all(row[3] == "ok" for row in expected), [], [len(site.backups)] * site.has_target)],
        )
        away = ((vm.id, vm.name, to.name, site.schedules(vm)) for vm, to in site.away.values())
        yield from differ(
            "backup status, away",
            columns(status["away"], "id name site schedules"),
            [row for row in away if row[-1]],
        )
        with host.namespace.entered():
            stored = self._cluster.vault.backups()
        yield from differ(
            "bytes of the backups",
            [(id, _sorted(backup.disks)) for id, backup in stored.items()],
            [(backup.id, _sorted(backup.vm.disks)) for backup in site.backups],
        )

    def backups_by_name(self, host: LifeHost) -> Differences:
        """Each listing runs restic, so a VM's is repeated only when it or its backups have changed."""
        site, path = self._site, f"backup-targets/{TARGET}/backups"
        if not site.backups or not site.has_target:
            return
        own = {vm.name: site.own_backups(vm) for vm in self._vms}
        yield from differ(
            "backup list",
            columns(host.get(path)["backups"], "id vm_id vm schedule namesake"),
            [
                (b.id, b.vm.id, b.vm.name, b.reason, b not in own.get(b.vm.name, [b]))
                for b in site.backups
            ],
        )
        if (unowned := {b.id for b in site.backups if b.is_unowned}) != self._unowned:
            wrong = [*self._backups_of_members(host, path)]
            yield from wrong
            self._unowned = self._unowned if wrong else unowned
        current = {repr((vm, own[vm.name], sorted(unowned))): vm for vm in self._vms}
        self._listed &= current.keys()
        for key in current.keys() - self._listed:
            vm, wrong = current[key], []
            for caller in (ADMIN, *({vm.project} & {*PROJECTS})):
                rows = host.get(f"{path}?source={vm.name}", caller)["backups"]
                visible = [b.id for b in own[vm.name] if b.is_for(caller)]
                what = f"backup list {vm.name} for {caller or 'an administrator'}"
                wrong += differ(what, [[row["id"] for row in rows]], [visible])
            yield from wrong
            self._listed |= set() if wrong else {key}

    def _backups_of_members(self, host: LifeHost, path: str) -> Differences:
        for project in PROJECTS:
            yield from differ(
                f"backup list for {project}",
                [row["id"] for row in host.get(path, project)["backups"]],
                [backup.id for backup in self._site.backups if backup.is_for(project)],
            )

    # --- Sites -------------------------------------------------------------------------------------

    def copies(self, host: LifeHost) -> Differences:
        site, status = self._site, host.get("site-status")
        yield from differ("site status --check", [status["ok"]], [True])
        yield from self._sent(status["sent"])
        yield from self._held(status["held"])
        away = [(vm, to) for vm, to in site.away.values() if not site.named(vm.name)]
        yield from differ(
            "site status, away",
            columns(status["away"], "id name site"),
            [(vm.id, vm.name, to.name) for vm, to in away],
        )
        known = [*self._vms, *(vm for vm, _ in away)]
        yield from differ(
            "site status, protections",
            [
                (row["site"], name)
                for row in status["protections"]
                for name in row["vms"] + row["tags"]
            ],
            [
                (to.name, vm.name)
                for to in site.partners
                for vm in known
                if vm.id in site.protected[to]
            ]
            + [(to.name, TAG) for to in site.protects_tag],
        )

    def _sent(self, rows: list[Any]) -> Differences:
        sent = [(vm, to) for vm in self._vms for to in self._site.holders(vm)]
        yield from differ(
            "site status, sent",
            columns(rows, "id name node site state why"),
            [(vm.id, vm.name, vm.node, to.name, "ok", "") for vm, to in sent],
        )
        began = {(row["id"], row["site"]): row["began_at"] for row in rows}
        for vm, to in sent:
            if (began.get((vm.id, to.name)) or 0) < to.held[self._site, vm.id].due_at:
                yield f"site status, sent: no new round of {vm} to {to}"

    def _held(self, rows: list[Any]) -> Differences:
        found, contents, copies = [], [], self._site.held.values()
        for row in rows:
            state = row["end_reason"] if row["state"] == "ended" else row["state"]
            found.append((row["site"], row["id"], row["name"], row["tags"], state))
            pool = self._world.hosts[row["holder"]].pool(row["pool"])
            files = pool.glob(f"site-copies/{self._pairings[row['site']]}/*/{row['id']}/history.db")
            contents += [(row["site"], row["id"], _sorted(latest_round(f.parent))) for f in files]
        expected = [(c.vm.site.name, c.vm.id, c.vm.name, [*c.vm.tags], c.state) for c in copies]
        yield from differ("site status, held", found, expected)
        stored = [(copy.vm.site.name, copy.vm.id, _sorted(copy.vm.disks)) for copy in copies]
        yield from differ("bytes of the copies", contents, stored)


def lasting(compare: Callable[[], Differences], seconds: float, known: set[str]) -> list[str]:
    """Return the differences, other than *known* ones, that have not gone after *seconds*."""
    began, pause, last = time.monotonic(), 0.03, ""
    while True:
        try:
            found = [*compare()]
        except (
            ApiError,
            OSError,
            sqlite3.Error,
        ) as exc:  # A file may be replaced while it is read.
            found = [repr(exc)]
        found = [line for line in found if line not in known]
        waited = time.monotonic() - began
        if last and not found and waited > NOTABLE_SECONDS:
            print(f"    for {waited:.0f} s: {last}", flush=True)
        if not found or waited > seconds:
            return found
        last = found[0]
        time.sleep(pause := min(2 * pause, 0.4))
