"""``node remove``: checks that a node is down, and removes it from the cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from novacron.network import Network
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.hooks import HeldSiteCopy
from novacron.orchestration.host.promises import Change, Ending
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses


async def remove_node(
    node: Node, network: Network, neighbours: Neighbours, fence: Callable[[str], Awaitable[None]]
) -> list[responses.VmSummary]:
    """Remove a dead *node*; return its last reported VMs that no peer has taken over.

    *fence* lets other nodes take its VMs over once its lease expires.

    Raises:
      VmConflictError: The node is still up.
      VmUnavailableError: The removal cannot be saved.
      StateError: The quorum was lost; nothing was removed.
    """
    left = await check_down(node, network, neighbours)
    await fence(node.id)
    try:
        removed = await network.remove_member(node.id)
    except OSError as exc:
        raise VmUnavailableError(
            f"cannot save the removal of {node.name} on this node",
            why=str(exc),
            remedy="free up space in the data directory; if the node is listed after a restart, remove it again",
        ) from exc
    if not removed:
        raise _still_up_error(node, "the node has just reconnected")
    return left


async def check_down(
    node: Node, network: Network, neighbours: Neighbours
) -> list[responses.VmSummary]:
    """Return what :func:`remove_node` does. Raises VmConflictError if any node reaches *node*."""
    if node.id == neighbours.own.id:
        raise _still_up_error(node, "a node cannot remove itself")
    witnesses = set(await network.find_witnesses(node.id))
    others = {one.node.id: one for one in await neighbours.query_all()}
    target = others.pop(node.id, None)
    if neighbours.own.id in witnesses or (target is not None and target.state != "silent"):
        raise _still_up_error(node, "the node still responds")
    answering = [one for one in others.values() if one.state == "answers"]
    # Nodes of an earlier release probe nothing, and report their sessions only.
    witnesses |= {one.node.id for one in answering if one.host and node.id in one.host.sees}
    if witnesses:
        names = ", ".join(sorted(map(network.members.name_of, witnesses)))
        raise _still_up_error(node, f"{names} can still reach the node")
    taken_over = {vm["id"] for one in answering for vm in one.vms}
    return [vm for vm in (target.vms if target else ()) if vm["id"] not in taken_over]


def change_of_removal(
    node: Node, records: Mapping[VmId, VmRecord], copies: Iterable[HeldSiteCopy]
) -> Change:
    """Nothing is deleted on its host, so what ends here returns if the node rejoins."""
    own = {id: one for id, one in records.items() if one.node == node.id}
    endings = [
        Ending(one.name, id, "vm", "", f"node {node.name}, and no other can run it: {one.obstacle}")
        for id, one in own.items()
        if one.obstacle
    ]
    endings += [
        Ending(
            one.name,
            id,
            "vm",
            "",
            f"node {node.name}, and stays down until `novacron vm recover {one.name}`",
        )
        for id, one in own.items()
        if not (one.obstacle or one.fails_over)
    ]
    endings += [
        Ending(
            one.name, "", "stored_copy", one.site, f"its copy from site {one.site} on {node.name}"
        )
        for one in copies
    ]
    return Change(
        vms={id: None for id, one in own.items() if one.leaves_with_node},
        removal="keeps",
        removed_nodes=[node.id],
        concerns=[id for id, one in records.items() if one.holder == node.id],
        endings=endings,
    )


def _still_up_error(node: Node, why: str) -> VmConflictError:
    return VmConflictError(
        f"cannot remove {node.name} while it is up",
        why=why,
        remedy=f"run `novacron node drain {node.name}`, stop the node, then remove it",
    )
