"""Pure functions for references between VMs: ``after``, ``near`` and ``away_from``.

The settings hold names, which nodes of every release and the scheduler read. ``Vm.related_ids``
binds each name to a VM id, so that references follow a rename.
"""

from __future__ import annotations

from collections.abc import Mapping

from novacron.vm.spec import Vm

_SETTINGS = ("after", "near", "away_from")


def with_current_names(vm: Vm, names: Mapping[str, str]) -> Vm:
    """Return *vm* with its references resolved to current names; the same object if unchanged.

    A name with an unknown id is bound again: older releases stored no id, and an imported VM has a
    new one. *names* has every known VM's name by id; among duplicates the first wins.
    """
    ids: dict[str, str] = {}

    def current_name_of_vm(name: str) -> str:
        id = vm.related_ids.get(name)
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


def without_dependency(vm: Vm, deleted_id: str) -> Vm:
    """Return *vm* without the deleted VM in ``after``; the same object if unchanged.

    ``near`` and ``away_from`` retain the name: a VM that replaces db must still avoid db-2.
    """
    after = tuple(name for name in vm.after if vm.related_ids.get(name) != deleted_id)
    return vm if after == vm.after else vm.model_copy(update={"after": after})
