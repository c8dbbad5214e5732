"""Finds the VMs on other nodes that have a name or an id.

A VM's node is the authority on it, so the nodes are asked. For one that does not respond, its last
report applies.
"""

from __future__ import annotations

import difflib
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Mapping, Sequence

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes.calls import Room
from novacron.orchestration.nodes.neighbours import Neighbour, Neighbours
from novacron.parsing.project_names import project_of, short_name
from novacron.record import Record
from novacron.tasks.references import MIN_ID_PREFIX_LENGTH, as_name, is_name, is_within
from novacron.units import VmId
from novacron.vm.errors import VmInvalidError, VmNotFoundError, VmUnresponsiveError


class Search(Record):
    """The VMs on other nodes that match a name or id."""

    found: Mapping[VmId, tuple[Neighbour, str]]
    """Node and name by VM id; from the last report if a node is unreachable."""
    reserving: Mapping[VmId, Node]
    """The nodes that are reserving the name, by VM id."""
    answered: Collection[str]
    """Ids of the nodes that responded."""


async def search_vms(
    neighbours: Neighbours, reference: str, only: Collection[str] | None = None
) -> Search:
    """Query all nodes, or *only* those with these ids, for the VMs that match a name or id."""
    responses = await neighbours.ask_for_vm(reference, only)
    found: dict[VmId, tuple[Neighbour, str]] = {}
    reserving, answered = {}, set()
    # A migrating VM may be on two nodes; the one that responds wins.
    queried = [one for one in neighbours.cached() if one.node.id in responses]
    for one in sorted(
        queried, key=lambda one: not isinstance(responses[one.node.id], NovaCronError)
    ):
        response = responses[one.node.id]
        if isinstance(response, NovaCronError):
            one = one._replace(state="silent", why=str(response))
            matching = [vm for vm in one.vms if matches_vm(reference, vm["id"], vm["name"])]
        elif isinstance(response, Room):
            matching = []
        else:
            one, matching = one._replace(state="answers"), response.vms or []
            answered.add(one.node.id)
            if response.reserving is not None:
                reserving[response.reserving] = one.node
        found |= {vm["id"]: (one, vm["name"]) for vm in matching}
    return Search(found, reserving, answered)


async def confirm_owner(neighbours: Neighbours, reference: str, holder: str) -> Neighbour | None:
    """Return the node with the id *holder* if it has one VM with exactly that name or id."""
    if neighbours.why_down(holder):
        return None
    search = await search_vms(neighbours, reference, [holder])
    exact = [
        one
        for id, (one, name) in search.found.items()
        if name.lower() == as_name(reference).lower() or id == short_name(reference)
    ]
    return exact[0] if len(exact) == 1 and holder in search.answered else None


async def find_owner(
    neighbours: Neighbours,
    reference: str,
    still_has_name: Callable[[Neighbour, VmId, str], bool] = lambda *_: True,
    check_absent: Callable[[Sequence[Neighbour]], Awaitable[None]] | None = None,
    deleted: Container[str] = (),
) -> Neighbour | None:
    """Return the node that has the VM *reference*, or None if no VM has a similar name.

    Args:
      still_has_name: Whether a VM (id, name) on an unreachable node still holds its name.
      check_absent: Raises if one of these nodes, which did not respond, may have the VM.
      deleted: Ids of VMs that were deleted, although a lost node's last report may have them.

    Raises:
      VmNotFoundError: No reachable node has the VM.
      VmInvalidError: The name is ambiguous.
      VmUnresponsiveError: The VM's node is unreachable, or this node has only just started.
    """
    search = await search_vms(neighbours, reference)
    reference = as_name(reference)
    found = {
        id: (one, name)
        for id, (one, name) in search.found.items()
        if one.state == "answers" or id not in deleted
    }
    lowered = reference.lower()
    found = {id: pair for id, pair in found.items() if pair[1].lower() == lowered} or found
    found = {
        id: (one, name)
        for id, (one, name) in found.items()
        if one.state == "answers" or still_has_name(one, id, name)
    } or found
    if not found:
        mute = [one for one in neighbours.cached() if one.node.id not in search.answered]
        unheard = [one.node.name for one in mute if one.host is None]
        if unheard and neighbours.has_just_started:
            # A client that waits out a restart must not conclude that its VM is deleted.
            raise VmUnresponsiveError(
                f"cannot find VM {reference} yet",
                why=f"this node has just started, and has not heard from {', '.join(unheard)}",
                remedy="try again; `novacron nodes` shows which nodes are up",
            )
        if check_absent is not None:
            await check_absent(mute)
        nodes = neighbours.cached([project_of(reference)])
        known = ((vm["name"], one.node.name) for one in nodes for vm in one.vms)
        _raise_hint(reference, known, [one.node.name for one in mute])
        return None
    if len(found) > 1:
        vms = [(id, name, one.node.name) for id, (one, name) in found.items()]
        raise ambiguous_name(reference, vms)
    [(one, name)] = found.values()
    if one.state != "answers" and not neighbours.is_connected(one.node.id):
        # A busy node with a session still gets the call, which has a longer timeout.
        raise VmUnresponsiveError(
            f"{name} is on {one.node.name}, which is unreachable",
            why=one.why,
            remedy="check which peers reach that node with `novacron nodes`",
        )
    return one


def matches_vm(reference: str, id: str, name: str) -> bool:
    """Return whether *reference* is the VM's name, id or id prefix."""
    start = short_name(reference).lower()
    return name.lower() == as_name(reference).lower() or (
        len(start) >= MIN_ID_PREFIX_LENGTH and id.startswith(start) and is_within(reference, name)
    )


def ambiguous_name(reference: str, vms: Sequence[tuple[str, str, str]]) -> VmInvalidError:
    """Build the error for a name that matches several *vms*, each given as (id, name, node)."""
    places = {id: f"{name}@{node}" for id, name, node in vms}
    counts = Counter(place.lower() for place in places.values())
    choices = sorted(
        place if counts[place.lower()] == 1 else f"{place} ({id[:8]})"
        for id, place in places.items()
    )
    return VmInvalidError(
        f"the VM name {reference} is ambiguous",
        why=f"it matches {', '.join(choices)}",
        remedy="specify the VM as NAME@NODE, or by its id",
    )


def _raise_hint(reference: str, vms: Iterable[tuple[str, str]], silent: Sequence[str]) -> None:
    """Raise VmNotFoundError if a name is similar, or there is a *silent* node to mention.

    *vms* has the name of each VM with that of its node.
    """
    names = {
        short_name(name).lower(): f"{name} on {node}"
        for name, node in vms
        if not is_name(reference, name)  # An outdated report.
    }
    near = difflib.get_close_matches(short_name(reference).lower(), names, 1)
    if near or silent:
        raise VmNotFoundError(
            f"VM {reference} not found",
            why=f"no reachable node has the VM; unreachable: {', '.join(silent)}" if silent else "",
            remedy=f"did you mean {names[near[0]]}? List the VMs with `novacron vm list`"
            if near
            else "list the VMs with `novacron vm list`",
            missing="vm",
        )
