"""Which VMs a request means, and in which order they start. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from novacron.orchestration.sites.recovery.requests import SiteSelection
from novacron.orchestration.vms.host_shutdown import dependents
from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.tasks.references import best_matches, is_name
from novacron.units import VmId
from novacron.vm.errors import VmInvalidError, VmNotFoundError


class Candidate(Record):
    id: VmId
    name: str
    tags: tuple[str, ...] = ()
    after: tuple[str, ...] = ()


class Selected(Record):
    ids: set[VmId]
    named: set[VmId]
    """The ids of the VMs that the request gives by name or id, and not by a tag or project."""
    by_id: set[VmId]


def select(
    request: SiteSelection, candidates: Sequence[Candidate], kind: str, taken: Collection[str] = ()
) -> set[VmId]:
    """Return the ids of the selected *candidates*. Raises VmError, also for an ambiguous name."""
    for reference in request.vms:
        _check_unambiguous(
            reference, [one.id for one in candidates if is_name(reference, one.name)]
        )
    return select_with_namesakes(request, candidates, kind, taken).ids


def select_with_namesakes(
    request: SiteSelection, candidates: Sequence[Candidate], kind: str, taken: Collection[str] = ()
) -> Selected:
    """Select among *candidates* of a *kind* such as "copy". The names in *taken* mean no id.

    Raises VmError for a name or tag that selects nothing: in a disaster, a typo must not pass.
    """
    inside = [one for one in candidates if request.project in (None, project_of(one.name))]
    found = {one.id for one in inside if request.all}
    for tag in request.tags:
        if not (tagged := {one.id for one in inside if tag in one.tags}):
            raise _nothing_error(f"no {kind} has the tag {tag}")
        found |= tagged
    names, named, by_id = {one.id: one.name for one in candidates}, set[VmId](), set[VmId]()
    projects = {project_of(one.name) for one in candidates}
    for reference in request.vms:
        # A VM's copies from two sites may differ in their names.
        names |= {one.id: one.name for one in candidates if is_name(reference, one.name)}
        ids = best_matches(reference, names, (*taken, *projects))
        if not ids and reference.lower() not in projects:
            raise _nothing_error(
                f"no {kind} has the name {reference}, or is in a project of that name"
            )
        if not ids:
            found |= {one.id for one in candidates if project_of(one.name) == reference.lower()}
        elif not is_name(reference, names[ids[0]]):
            _check_unambiguous(reference, ids)
            by_id.update(ids)
        named.update(ids)
    if not (found or named):
        raise _nothing_error(f"there is no {kind}")
    return Selected(found | named, named, by_id)


def _check_unambiguous(reference: str, found: Collection[str]) -> None:
    if len(found) > 1:
        raise VmInvalidError(
            f"{reference} is ambiguous",
            why=f"it matches the ids {', '.join(sorted(id[:8] for id in found))}",
            remedy="give the whole id",
        )


def _nothing_error(why: str) -> VmNotFoundError:
    return VmNotFoundError(
        "nothing is selected", why=why, remedy="see `novacron site status`", missing="site_copy"
    )


def prerequisites(vms: Collection[Candidate]) -> dict[str, tuple[str, ...]]:
    """Return, by id, all of *vms* that start before each. VMs in a cycle wait for none of it."""
    later = dependents(vms)
    return {vm.id: tuple(sorted(id for id in later if vm.id in later[id])) for vm in vms}
