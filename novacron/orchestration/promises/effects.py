"""Compares a VM and its promises before and after a change. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from novacron.vm.devices.boot_order import boot_name

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host.hooks import SiteVm
    from novacron.orchestration.host.promises import Change, Ending, Loss, Promise
    from novacron.vm.spec import Disk, Nic, Snapshot, Vm

BY_GRAVITY: Final[tuple[responses.Outcome, ...]] = (
    "destroys",
    "trashes",
    "ends",
    "stops",
    "restarts",
    "needs_restart",
    "changes",
    "begins",
)
_POWER: Final = {
    "stops": "stops",
    "restarts": "restarts",
    "needs_restart": "needs a restart for this to apply",
}


def _effect(
    vm: Vm, outcome: responses.Outcome, kind: str, subject: str, predicate: str
) -> responses.PlanEffect:
    return {
        "vm": vm.name,
        "vm_id": vm.id,
        "outcome": outcome,
        "kind": kind,
        "subject": subject,
        "text": f"{vm.name} {predicate}",
    }


def _by_key(promises: Iterable[Promise]) -> dict[tuple[str, str], Promise]:
    return {(promise.kind, promise.key or promise.subject): promise for promise in promises}


def _is_worse(one: Promise, other: Promise) -> bool:
    return (other.holds and not one.holds) or (one.is_suspended and not other.is_suspended)


def remains_without_vm(change: Change, promise: Promise) -> bool:
    return promise.outlasts_vm or bool(change.travels and change.travels(promise))


def of_promises(
    vm: Vm, before: Iterable[Promise], after: Iterable[Promise]
) -> Iterator[responses.PlanEffect]:
    """A promise ends if it is no longer asked for, or if it held and no longer does."""
    old, new = _by_key(before), _by_key(after)
    for key, was in old.items():
        now = new.get(key)
        if was.is_awaited:
            continue
        if now is None or _is_worse(now, was):
            why = f": {now.why}" if now else ""
            yield _effect(vm, "ends", was.kind, was.subject, f"loses {was.title}{why}")
        elif was.terms != now.terms:
            predicate = f"keeps {now.title}, but {now.terms} instead of {was.terms}"
            yield _effect(vm, "changes", now.kind, now.subject, predicate)
    for key, now in new.items():
        if not now.is_awaited and (key not in old or _is_worse(old[key], now)):
            terms = f" ({now.terms})" if now.terms else ""
            predicate = f"gets {now.title}{terms}"
            if not now.holds:
                predicate = f"asks for {now.title}{terms}, which does not hold: {now.why}"
            yield _effect(vm, "begins", now.kind, now.subject, predicate)


def of_arrival(vm: Vm, promises: Iterable[Promise]) -> Iterator[responses.PlanEffect]:
    """Yield the settings that *vm* brings along, and that do not hold."""
    for one in promises:
        # A published port waits for its network, which the same task may have yet to create.
        is_published = one.kind == "port" and not one.key
        if not (one.holds or is_published or one.kind in ("schedule", "backup", "site_copy")):
            yield _effect(vm, "ends", one.kind, one.subject, f"loses {one.title}: {one.why}")


def of_hardware(change: Change, before: Vm, after: Vm | None) -> Iterator[responses.PlanEffect]:
    """Yield the disks, snapshots and NICs that go, and what happens to the guest."""
    if power := change.power.get(before.id):
        yield _effect(before, power, "vm", "", _POWER[power])
    if change.removal == "keeps":
        return
    outcome, is_trashed = change.removal, change.removal == "trashes"
    fate = "to the trash" if is_trashed else "permanently"
    if after is None:
        predicate = "goes to the trash" if is_trashed else "is deleted permanently"
        yield _effect(before, outcome, "vm", "", predicate)
    parts: list[Disk | Snapshot | Nic] = (
        [*after.disks, *after.snapshots, *after.nics] if after else []
    )
    kept = {part.id for part in parts}
    for disk in before.disks:
        if disk.kind == "disk" and disk.id not in kept:
            predicate = f"loses disk {disk.name} {fate}"
            yield _effect(before, outcome, "disk", disk.name, predicate)
    for snapshot in before.visible_snapshots():
        if snapshot.id not in kept and not snapshot.temporary:
            predicate = f"loses snapshot {snapshot.name} {fate}"
            yield _effect(before, outcome, "snapshot", snapshot.name, predicate)
    for nic in before.nics if after else ():
        if nic.id not in kept:
            predicate = f"loses NIC {boot_name(nic)} with the MAC {nic.mac}"
            yield _effect(before, outcome, "nic", boot_name(nic), predicate)


def of_ending(ending: Ending) -> responses.PlanEffect:
    return {
        "vm": ending.vm,
        "vm_id": ending.vm_id,
        "outcome": "ends",
        "kind": ending.kind,
        "subject": ending.subject,
        "text": f"{ending.vm} loses {ending.title}",
    }


def of_loss(loss: Loss) -> responses.PlanEffect:
    return {
        "vm": loss.vm,
        "vm_id": loss.vm_id,
        "outcome": "trashes" if loss.to_trash else "destroys",
        "kind": loss.kind,
        "subject": loss.subject,
        "text": f"{loss.vm} loses {loss.title} {'to the trash' if loss.to_trash else 'permanently'}",
    }


def of_namesake(vm: SiteVm) -> responses.PlanEffect:
    return {
        "vm": vm.name,
        "vm_id": vm.id,
        "outcome": "ends",
        "kind": "namesake",
        "subject": vm.site,
        "text": f"{vm.name} at site {vm.site} loses its name here: it cannot be switched or "
        "promoted to this site while another VM has that name",
    }
