"""Pure functions for references between VMs: ``after``, ``near`` and ``away_from``.

The settings hold names, which nodes of every release and the scheduler read. ``Vm.related_ids``
binds each name to a VM id, so that references follow a rename. They never leave the VM's project:
when either VM moves to another, the short name remains, and means whichever VM has it there.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from novacron.parsing.project_names import in_project, project_of
from novacron.units import VmId
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import NO_VM_ID, Vm

_SETTINGS = ("after", "near", "away_from")
UNMATCHED = "gone-"
"""Precedes the id of a firewall rule's peer that an import did not find in its project."""


def with_current_names(vm: Vm, names: Mapping[VmId, str]) -> Vm:
    """Return *vm* with its references resolved to current names; the same object if unchanged.

    A name with an unknown id is bound again: older releases stored no id, and an imported VM has a
    new one. *names* has every known VM's name by id; among duplicates the first wins.
    """
    ids: dict[str, VmId] = {}
    project = project_of(vm.name)

    def current_name_of_vm(name: str) -> str:
        id = vm.related_ids.get(name)
        if project_of(names.get(id or NO_VM_ID, name)) != project:
            id = None
        name = in_project(project, name)
        if id not in names:
            id = next((one for one in names if names[one].lower() == name.lower()), id)
        if id is not None:
            name = names.get(id, name)
            ids[name] = id
        return name

    changes: dict[str, object] = {
        setting: tuple(dict.fromkeys(map(current_name_of_vm, getattr(vm, setting))))
        for setting in _SETTINGS
    }
    changes["related_ids"] = ids
    same = all(getattr(vm, field) == value for field, value in changes.items())
    return vm if same else vm.model_copy(update=changes)


def renamed(vm: Vm, name: str) -> Vm:
    """Return *vm*, or the spec of its copy, as *name*, which may be in another project."""
    vm = vm.model_copy(update={"name": name})
    project = project_of(name)
    references = (one for setting in _SETTINGS for one in getattr(vm, setting))
    if all(project_of(one) == project for one in references):
        return vm
    return with_current_names(vm, {})


def check_same_project(name: str, references: Iterable[str]) -> None:
    """Raise VmInvalidError if the VM *name* would refer to a VM of another project."""
    for other in references:
        if project_of(other) != project_of(name):
            raise VmInvalidError(
                f"{name} cannot refer to {other}",
                why="--after, --near and --away-from apply only within a project",
                remedy=f"name a VM of the project {project_of(name)}",
            )


def without_dependency(vm: Vm, deleted_id: str) -> Vm:
    """Return *vm* without the deleted VM in ``after``; the same object if unchanged.

    ``near`` and ``away_from`` retain the name: a VM that replaces db must still avoid db-2.
    """
    after = tuple(name for name in vm.after if vm.related_ids.get(name) != deleted_id)
    if after == vm.after:
        return vm
    former = {vm.related_ids[name]: name for name in vm.after if name not in after}
    return vm.model_copy(update={"after": after, "former_after": vm.former_after | former})


def named_ids(vm: Vm) -> set[str]:
    """Return the ids of the VMs, also deleted ones, in the start order, affinities and firewall."""
    rules = vm.firewall.rules if vm.firewall else ()
    peers = (rule.peer_vm.removeprefix(UNMATCHED) for rule in rules if rule.peer_vm)
    return {*vm.related_ids.values(), *vm.former_after, *peers}


def with_replacement(vm: Vm, deleted_id: str, id: VmId, name: str) -> Vm:
    """Return *vm* with the VM *id*, called *name*, wherever its settings had the deleted VM."""
    replaced = {old for old, one in vm.related_ids.items() if one == deleted_id}
    settings = {
        setting: [name if one in replaced else one for one in getattr(vm, setting)]
        for setting in _SETTINGS
    }
    if deleted_id in vm.former_after:
        settings["after"].append(name)
    related = {old: one for old, one in vm.related_ids.items() if old not in replaced}
    former = {one: old for one, old in vm.former_after.items() if one != deleted_id}
    changes = {setting: tuple(dict.fromkeys(names)) for setting, names in settings.items()}
    return vm.model_copy(
        update={**changes, "related_ids": related | {name: id}, "former_after": former}
    )
