"""What a VM gets that comes back from the trash or from a backup. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from novacron.orchestration.host.hooks import Origin
from novacron.orchestration.nodes.vm_history.core import Census
from novacron.parsing.project_names import name_for
from novacron.vm.spec import Vm


def judge_origin(
    census: Census, original: Vm, line: Iterable[str], has_quorum: bool, silent: Sequence[str]
) -> Origin:
    """Say whether *original* is gone. It may have failed over to one of the *silent* nodes."""
    fate = census.fate(original.id, original.name, by_copies=False)
    if fate.vm is not None:
        name = name_for(original.name, fate.name, "VM")
        verb = "still exists as" if fate.state == "here" else "has already come back as"
        return Origin(f"the original {verb} {name}", exists=True)
    away = census.away[original.id] if fate.state == "away" else None
    if away := away or census.heir_at_site(original.id, original.name):
        if away.is_paired:
            return Origin(f"the original is at site {away.site}", exists=True)
        return Origin(f"the original may still be at site {away.site}")
    if census.is_arriving(original.id):
        return Origin("the original is arriving from another site", exists=True)
    if fate.state == "unknown" or not has_quorum:
        return Origin("this node has no quorum, so the original may still exist")
    if silent:
        return Origin(f"the original may still be on {', '.join(silent)}, which is unreachable")
    gone = (id for id in line if id not in census.vms and id not in census.away)
    return Origin(predecessors=tuple(gone))


def with_origin(vm: Vm, original: Vm, origin: Origin) -> Vm:
    """Return the restored *vm* with its place in the history."""
    if origin.exists:
        return vm.model_copy(update={"copied_from": original.id})
    # They all came after the first VM of the line, so that none of their backups becomes its own.
    since = vm.ancestors.get(vm.instance_id or "", min(vm.ancestors.values(), default=0.0))
    ancestors = dict.fromkeys(origin.predecessors, since) | vm.ancestors
    return vm.model_copy(update={"ancestors": ancestors})


def held_back(vm: Vm, origin: Origin) -> tuple[Vm, list[str]]:
    """Return the stopped *vm* such that it does not start by itself if its original may exist."""
    if not origin.doubt or vm.autostart != "always":
        return vm, []
    note = (
        f"{origin.doubt}, so {vm.name} does not start with its node "
        f"until `novacron vm edit {vm.name} --autostart always`"
    )
    return vm.model_copy(update={"autostart": "last"}), [note]
