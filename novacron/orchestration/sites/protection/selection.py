"""How `site protect` and `site unprotect` change one site's protections. Pure.

A VM's name and a tag each belong to one protection, so repeating a command changes that one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from typing import Final

from novacron.orchestration.nodes.vm_history.core import Census, KnownVm
from novacron.orchestration.sites.copies.records import Policy
from novacron.orchestration.sites.protection.records import Protection, protections_of
from novacron.orchestration.sites.protection.requests import ProtectVms
from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.units import VmId

DEFAULT_POLICY: Final = Policy(every_seconds=300, keep_seconds=86_400)


class Selection(Record):
    vms: Mapping[VmId, str]
    """Names by id."""
    tags: Sequence[str]
    project: str

    def includes(self, vm: KnownVm) -> bool:
        has_tag = any(tag in self.tags for tag in vm.tags)
        return vm.id in self.vms or (has_tag and self.project in ("", project_of(vm.name)))


def applying(protections: Sequence[Protection], vm: KnownVm) -> Protection | None:
    """Return which of one site's *protections* applies to *vm*."""
    return next(iter(protections_of(protections, vm.id, vm.name, vm.tags).values()), None)


def followed(
    protection: Protection, existing: Iterable[Protection], census: Census, node: str
) -> Protection:
    """Return *protection* after the renames and restores of the VMs that are on *node*."""
    rivals = (one for one in existing if one.pairing == protection.pairing)
    taken = {id for one in rivals if one.name != protection.name for id in one.vms}
    vms: dict[str, str] = {}
    for id, name in protection.vms.items():
        present = census.follow({id: name}, node)
        # A restored VM that was given a protection of its own keeps that one.
        vms |= {new: present[new] for new in present if new == id or new not in taken} or {id: name}
    return protection.model_copy(update={"vms": vms})


def uncovered(
    existing: Sequence[Protection], selection: Selection, known: Mapping[VmId, KnownVm]
) -> tuple[Selection, Protection | None]:
    """Return the part of *selection* that has no protection, and the first one of the rest."""

    def of_vm(id: VmId) -> Protection | None:
        if id in known:
            return applying(existing, known[id])
        return next((one for one in existing if id in one.vms), None)

    def of_tag(tag: str) -> Protection | None:
        within = (one for one in existing if one.project in ("", selection.project))
        return next((one for one in within if tag in one.tags), None)

    vms = {id: name for id, name in selection.vms.items() if not of_vm(id)}
    tags = [tag for tag in selection.tags if not of_tag(tag)]
    covering = filter(None, (*map(of_vm, selection.vms), *map(of_tag, selection.tags)))
    return Selection(vms, tags, selection.project if tags else ""), next(covering, None)


def without(protection: Protection, selection: Selection) -> Protection | None:
    """Return *protection* less the selected VMs and tags, or None if nothing is left."""
    vms = {id: name for id, name in protection.vms.items() if id not in selection.vms}
    taken = selection.tags if selection.project == protection.project else ()
    tags = tuple(tag for tag in protection.tags if tag not in taken)
    return protection.model_copy(update={"vms": vms, "tags": tags}) if vms or tags else None


def protect(
    existing: Sequence[Protection],
    pairing: str,
    selection: Selection,
    request: ProtectVms,
    now: float,
) -> tuple[Protection, dict[str, Protection | None]]:
    """Return the protection to save, and by key the others that lose a VM or a tag to it."""
    losing = [one for one in existing if without(one, selection) != one]
    if name := (request.protection or "").lower():
        own = next((one for one in existing if one.name == name), None)
    else:
        own = next((one for one in losing if without(one, selection) is None), None)
        name = _free_name(existing, selection)
    if own is None:
        # Settings that are not given come along, or a split would drop the maps and the limit.
        origin = losing[0] if losing else None
        own = Protection(
            name=name,
            pairing=pairing,
            policy=origin.policy if origin else DEFAULT_POLICY,
            limit_bits_per_second=origin.limit_bits_per_second if origin else 0,
            created_at=now,
            managed_by=request.managed_by,
        )
    if request.replace:
        own = own.model_copy(update={"vms": {}, "tags": ()})
    settings = request.model_dump(include=set(Policy.model_fields), exclude_none=True)
    changes = request.model_dump(include={"limit_bits_per_second"}, exclude_none=True) | {
        "vms": own.vms | dict(selection.vms),
        "tags": tuple(dict.fromkeys((*own.tags, *selection.tags))),
        "project": own.project if own.tags else selection.project,
        "policy": own.policy.model_copy(update=settings),
    }
    others = {one.key: without(one, selection) for one in losing if one.name != own.name}
    return own.model_copy(update=changes), others


def _free_name(existing: Sequence[Protection], selection: Selection) -> str:
    first = selection.tags[0] if selection.tags else next(iter(selection.vms.values()))
    if selection.tags and selection.project:
        first = f"{selection.project}-{first}"
    stem = first.lower().replace("_", "-")[:56].strip("-.")
    taken = {one.name for one in existing}
    return next(name for n in count(1) if (name := stem if n == 1 else f"{stem}-{n}") not in taken)
