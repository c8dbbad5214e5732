"""What holds for each VM of the model, and what a step has ended or destroyed. By the manual."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from tests.model.life.model import BACKEND, TARGET, Model, Site, Vm

KINDS = {"after": "start_order", "near": "near", "away_from": "away_from"}
OUTCOMES = "ends", "destroys", "trashes"
STRANGER = "a VM of another project"


class Promise(NamedTuple):
    kind: str
    subject: str = ""
    holds: bool = True
    key: object = None
    """What tells it from others of its kind, if its subject can be renamed."""
    about: Vm | None = None
    """The other VM that it needs."""
    is_void: bool = False
    """Whether only an operator can make it hold. That ends even one that was failing."""


class Loss(NamedTuple):
    vm: str
    vm_id: str
    outcome: str
    kind: str
    subject: str = ""


def would_fail_over(vm: Vm) -> bool:
    """A replicated VM goes to its replica, whoever else is there."""
    site, avoided = vm.site, vm.related("away_from")
    rivals = (v for v in site.vms.values() if v is avoided or v.related("away_from") is vm)
    shunned = set() if vm.settings.replicate_seconds else {rival.node for rival in rivals}
    return not vm.why_unfit() and bool({*site.nodes} - {vm.node} - shunned)


def promises(vm: Vm) -> Iterator[Promise]:
    site, settings, is_unfit = vm.site, vm.settings, bool(vm.why_unfit())
    if settings.protect:
        yield Promise("delete_protection")
    if settings.autostart == "always":
        yield Promise("autostart")
    if settings.on_node_loss == "restart":
        yield Promise("failover", holds=would_fail_over(vm), is_void=is_unfit)
    if settings.replicate_seconds:
        yield Promise("replica", holds=len(site.nodes) > 1 and not is_unfit, is_void=is_unfit)
    if vm.nic.port:
        yield Promise("port", f"tcp:{vm.nic.port}")
    yield from _references(vm)
    for name in site.covering(vm):
        yield Promise("schedule", name, name not in site.paused)
    last = site.last_backup(vm)
    if (has_backup := bool(last) and last.is_for(vm.project)) or site.schedules(vm):
        yield Promise("backup", TARGET, has_backup)
    for holder in site.holders(vm):
        yield Promise("site_copy", holder.name)


def _references(vm: Vm) -> Iterator[Promise]:
    for setting, reference in vm.references.items():
        other = vm.related(setting)
        is_beside = bool(other) and other.node == vm.node
        holds = {
            "after": is_beside or vm.settings.on_node_loss == "restart",
            "near": True,
            "away_from": not is_beside,
        }
        key = reference.serial, vm.project
        yield Promise(
            KINDS[setting], reference.name, bool(other) and holds[setting], key, other, not other
        )
    if vm.peer:
        peer = vm.site.vms.get(vm.peer.id)
        known = peer or vm.peer
        subject = known.name if known.project == vm.project else STRANGER
        holds = bool(peer) and any(nic.network == BACKEND for nic in peer.nics)
        yield Promise("port", subject, holds, vm.rule_serial, peer)


def _awaited(site: Site) -> Iterator[Vm]:
    """Yield the VMs of other sites that could come here, and would need their names."""
    yield from (vm for vm, _ in site.away.values())
    for copy in site.held.values():
        has_left = copy.vm.id in site.away or copy.vm.id in site.disowned
        if copy.state == "ok" or (copy.state == "locked" and has_left):
            yield copy.vm


class Moment:
    """The model as it is now. It does not change with the model."""

    def __init__(self, model: Model) -> None:
        sites = model.sites
        self._vms = {vm.id: replace(vm) for vm in model.vms}
        self._promises = {
            vm.id: {(p.kind, p.key or p.subject): p for p in promises(vm)} for vm in model.vms
        }
        self._trash = [kept for site in sites for kept in site.trash]
        self._backups = {kept.id: kept.vm for site in sites for kept in site.backups}
        self._copies = {(site, *key): c.vm for site in sites for key, c in site.held.items()}
        self._disowned = {(site, id): gone for site in sites for id, gone in site.disowned.items()}
        self._awaited = {(site, vm.name, vm.id) for site in sites for vm in _awaited(site)}

    def losses_until(self, after: Moment) -> Iterator[Loss]:
        trashed = {kept.vm.id for kept in after._trash if kept not in self._trash}
        # A site does not tell another what its own VMs lose to one that arrives.
        reached = {
            now.site
            for id, now in after._vms.items()
            if self._vms.get(id, now).site is not now.site
        }
        for id, vm in self._vms.items():
            if vm.site in reached:
                continue
            outcome = "trashes" if id in trashed else "destroys"
            for kind, subject in _lost_parts(vm, after._vms.get(id)):
                yield Loss(vm.name, id, outcome, kind, subject)
            for key, promise in self._promises[id].items():
                if after._has_ended(vm, promise, after._promises.get(id, {}).get(key)):
                    yield Loss(vm.name, id, "ends", promise.kind, promise.subject)
        for kept in self._trash:
            if kept not in after._trash and not kept.was_restored:
                yield Loss(kept.vm.name, kept.vm.id, "destroys", "trash_entry", kept.id)
        for id, vm in self._backups.items():
            if id not in after._backups:
                yield Loss(vm.name, vm.id, "destroys", "stored_backup", id)
        for key, vm in self._copies.items():
            if key not in after._copies:
                yield Loss(vm.name, vm.id, "destroys", "stored_copy", vm.site.name)
        for key, (vm, at) in after._disowned.items():
            if key not in self._disowned:  # Its way back.
                yield Loss(vm.name, vm.id, "ends", "site_copy", at.name)
        # A VM that arrives from another site is judged there, after the plan was made.
        for site, name, id in self._awaited:
            taker = after._named(site, name)
            if (
                taker
                and not self._named(site, name)
                and self._vms.get(taker.id, taker).site is site
            ):
                yield Loss(name, id, "ends", "namesake")

    def _named(self, site: Site, name: str) -> Vm | None:
        return next((vm for vm in self._vms.values() if (vm.site, vm.name) == (site, name)), None)

    def _has_ended(self, vm: Vm, was: Promise, now: Promise | None) -> bool:
        """*vm* and *was* are from before this moment."""
        later = self._vms.get(vm.id)
        if was.kind == "backup" and (not was.holds or not later):
            return False  # There was none yet, or it outlasts the VM.
        if later and later.site is not vm.site:
            return self._ends_at(later.site, was, now)
        return now is None or (was.holds and not now.holds) or (now.is_void and not was.is_void)

    def _ends_at(self, site: Site, was: Promise, now: Promise | None) -> bool:
        """The settings go along to the other *site*. What cannot hold there ends."""
        if was.kind == "site_copy":
            return was.subject != site.name
        if was.kind in ("schedule", "backup"):
            return was.kind == "schedule"
        if was.key and not was.about:
            return False  # The VM that it needs was gone already.
        if was.about and self._vms[was.about.id].site is not site:
            return was.holds or was.kind != "port"
        return now is None or not now.holds


def _lost_parts(vm: Vm, later: Vm | None) -> Iterator[tuple[str, str]]:
    if later is None:
        yield "vm", ""
    elif later.rollbacks != vm.rollbacks:
        yield "disk_content", ""
    for disk in vm.disks:
        is_kept = later and disk in later.disks
        if not is_kept or later.disk_ids.get(disk, 0) < vm.disk_ids.get(disk, 0):
            yield "disk", disk
    for nic in vm.nics if later else ():
        if all(one.name != nic.name for one in later.nics):
            yield "nic", nic.name
    for name in vm.snapshots:
        if later is None or name not in later.snapshots:
            yield "snapshot", name
