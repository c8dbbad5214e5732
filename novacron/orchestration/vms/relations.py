"""References from one VM to others: ``after``, ``near`` and ``away_from``. Pure.

The settings hold names, which nodes of every release and the scheduler read. ``Vm.related_ids`` binds each
name to the id of the VM that is meant, and the names follow that VM.
"""

from __future__ import annotations

from collections.abc import Mapping

from novacron.vm.spec import Vm

_SETTINGS = ("after", "near", "away_from")


def with_current_names(vm: Vm, names: Mapping[str, str]) -> Vm:
    """*vm* with its references bound and up to date; the same object if they are.

    A name whose id is unknown is bound anew: an older release stored no id, and an imported VM has a new one.

    Args:
      names: The name of every known VM, by id. Among VMs of one name the first is meant.
    """
    ids: dict[str, str] = {}

    def follow(name: str) -> str:
        id = vm.related_ids.get(name)
        if id not in names:
            id = next((one for one in names if names[one].lower() == name.lower()), id)
        if id is not None:
            name = names.get(id, name)
            ids[name] = id
        return name

    changes: dict[str, object] = {
        setting: tuple(dict.fromkeys(map(follow, getattr(vm, setting)))) for setting in _SETTINGS
    }
    changes["related_ids"] = ids
    same = all(getattr(vm, field) == value for field, value in changes.items())
    return vm if same else vm.model_copy(update=changes)


def without_dependency(vm: Vm, deleted_id: str) -> Vm:
    """*vm* without the deleted VM in ``after``; the same object if it is not there.

    ``near`` and ``away_from`` keep the name: the VM that replaces db must still keep away from db-2.
    """
    after = tuple(name for name in vm.after if vm.related_ids.get(name) != deleted_id)
    return vm if after == vm.after else vm.model_copy(update={"after": after})
