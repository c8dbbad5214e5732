"""``node remove``: checks that a node is gone, and removes it on all nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from novacron.component import JsonObject
from novacron.network import Network
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.peers import Node
from novacron.vm.errors import VmConflictError, VmUnavailableError


async def remove_node(
    node: Node, network: Network, neighbours: Neighbours, fence: Callable[[str], Awaitable[None]]
) -> list[JsonObject]:
    """Returns the VMs that *node* reported last, without those that a peer has by now.

    Args:
      fence: Lets other nodes take the VMs of the node with that id, once its lease is over.

    Raises:
      VmConflictError: it is alive.
      VmUnavailableError: the removal cannot be saved.
      StateError: the quorum was lost meanwhile; nothing is removed.
    """
    if node.id == neighbours.own.id:
        raise _not_gone(node, "it is the node that was asked")
    witnesses = set(await network.witnesses(node.id))
    others = {one.node.id: one for one in await neighbours.look()}
    target = others.pop(node.id, None)
    if neighbours.own.id in witnesses or (target is not None and target.state != "silent"):
        raise _not_gone(node, "it answers")
    answering = [one for one in others.values() if one.state == "answers"]
    # Nodes of an earlier release probe nothing, and report their sessions only.
    witnesses |= {one.node.id for one in answering if one.host and node.id in one.host.sees}
    if witnesses:
        names = ", ".join(sorted(map(network.members.name_of, witnesses)))
        raise _not_gone(node, f"{names} can see it")
    await fence(node.id)
    try:
        removed = await network.remove_member(node.id)
    except OSError as exc:
        raise VmUnavailableError(
            f"cannot save the removal of {node.name} on this node",
            why=str(exc),
            remedy="make room in the data directory; if the node is listed after a restart, remove it again",
        ) from exc
    if not removed:
        raise _not_gone(node, "it has just connected")
    taken_over = {vm["id"] for one in answering for vm in one.machines}
    return [vm for vm in (target.machines if target else ()) if vm["id"] not in taken_over]


def _not_gone(node: Node, why: str) -> VmConflictError:
    return VmConflictError(
        f"{node.name} is not gone",
        why=why,
        remedy=f"`novacron node drain {node.name}`, stop it, and remove it then",
    )
