"""Says that a VM which a call did not find is in another project, or at another site."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.errors import missing_of
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.sites.copies.records import COPIES
from novacron.parsing.project_names import SEPARATOR, full_name, in_project, project_of, short_name
from novacron.security.access.scope import ProjectScope
from novacron.tasks.references import ID_LENGTH
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Services
    from novacron.errors import NovaCronError

MAX_NAMED: Final = 5
_UNKNOWN: Final = "there is no VM "


def point_to_project(
    error: NovaCronError, services: Services, caller: Caller, request: object
) -> None:
    """Amend *error* if it misses the VM that *request* names without a project.

    Only what the caller's own list of VMs shows is named.
    """
    typed = getattr(request, "vm", None) or getattr(request, "source", None)
    missing, orchestration = error.what.removeprefix(_UNKNOWN), services.orchestration
    # The node that got the call knows all of a person's roles, and what they have typed.
    if caller.via or orchestration is None or not orchestration.available:
        return
    if not isinstance(typed, str) or SEPARATOR in typed or missing == error.what:
        return
    if short_name(missing).lower() != (wanted := typed.lower()):
        return
    names = [vm.name for vm in orchestration.context.cluster.view(VMS).values()]
    names += [vm.name for vm in orchestration.host.inventory.vms.values()]
    found = {project_of(name) for name in names if short_name(name).lower() == wanted}
    visible, searched = set(filter(_may_see(caller), found)), project_of(missing)
    usable = set(filter(ProjectScope.of(caller.principal).may_use, visible))
    if searched in visible - usable:
        error.why = f"your role in project {searched} does not allow this for the VM of that name"
        error.remedy = "`novacron whoami` shows your roles; ask an administrator for a higher one"
    if others := sorted(visible - {searched}, key=lambda one: (one not in usable, one)):
        named = ", ".join(others[:MAX_NAMED]) + (" and more" if len(others) > MAX_NAMED else "")
        where = f"projects {named} have" if len(others) > 1 else f"project {named} has"
        full = in_project(others[0], typed)
        # The full name of a VM in default would be looked up in the chosen project again.
        alternative = f", or write {full}" if SEPARATOR in full else ""
        error.remedy = f"{where} a VM {typed}: add --project {others[0]}{alternative}"


def point_elsewhere(
    error: NovaCronError, services: Services, caller: Caller, request: object
) -> None:
    """Note in *error* where the VM is that *request* names, so that no client takes it as deleted."""
    typed, orchestration = getattr(request, "vm", None), services.orchestration
    if not isinstance(typed, str) or missing_of(error).get("missing") != "vm":
        return
    if caller.via or orchestration is None or not orchestration.available:
        return
    cluster, may_see = orchestration.context.cluster, _may_see(caller)
    id = VmId(short_name(typed).lower())
    if vm := orchestration.host.inventory.vms.get(id) or cluster.view(VMS).get(id):
        scope = ProjectScope.of(caller.principal)
        project = project_of(vm.name)
        # Else the record has only outlasted its VM, or the call has named another node.
        if not scope.may_use(project) or (SEPARATOR in typed and project_of(typed) != project):
            if may_see(project):
                error.elsewhere = {"kind": "project", "project": project}
            elif _was_visible(caller, vm.spec if isinstance(vm, VmRecord) else vars(vm)):
                error.elsewhere = {"kind": "project"}
            return
    names = [full_name(ProjectScope.of(caller.principal).current, typed)]
    primary = cluster.view(PRIMARIES).get(id)
    if primary is not None:
        names = [(primary.former or {}).get("name", primary.name)]
    elif len(id) == ID_LENGTH:
        names += [copy.name for copy in cluster.view(COPIES).values() if copy.vm_id == id]
    for other in (one for name in names for one in orchestration.hooks.site_vms_named(name)):
        if other.id != id and other.name.lower() != full_name(project_of(names[0]), typed).lower():
            continue
        if may_see(project_of(other.name)):
            was_here = (record := cluster.view(PRIMARIES).get(other.id)) and record.former
            error.elsewhere = {"kind": "site" if was_here else "copy", "site": other.site}
            error.why = error.why or f"site {other.site} runs it"
        elif other.id == id and primary is not None and _was_visible(caller, primary.former or {}):
            error.elsewhere = {"kind": "project"}


def _was_visible(caller: Caller, spec: Mapping[str, Any]) -> bool:
    """To all who could never see a VM, it must look like one that never was."""
    projects = filter(_may_see(caller), map(project_of, spec.get("former_names", ())))
    return any(not caller.scope.predates(one, spec.get("created_at", 0.0)) for one in projects)


def _may_see(caller: Caller) -> Callable[[str], bool]:
    if caller.person is None:
        return ProjectScope.of(caller.principal).may_use
    rights = caller.person.rights
    return lambda project: rights.role is not None or project in rights.projects
