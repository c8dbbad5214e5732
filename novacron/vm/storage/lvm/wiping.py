"""Returns the extents of freed LVs to the group, once they hold only zeros.

A freed LV names the one host that wipes it, and stays in the metadata until that host has finished,
so a wipe survives any kill. Only the removal needs the turn.
"""

from __future__ import annotations

import logging
import posixpath
from collections.abc import Iterator
from typing import Final

import trio

from novacron.parsing.text import format_size
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.storage.findings import Caveat
from novacron.vm.storage.lvm import allocation
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.hosts import IDLE_RENEW_SECONDS
from novacron.vm.storage.lvm.index import UNFINISHED, Index
from novacron.vm.storage.lvm.service.messages import MAX_CHANGED_AT_ONCE
from novacron.vm.storage.lvm.service.messages import Volume as Lv

log = logging.getLogger("novacron.vm")

SILENT_SECONDS: Final = 3 * IDLE_RENEW_SECONDS
SLICE_SECONDS: Final = 10.0
"""The wipe of a large LV takes hours. After each slice, what was freed meanwhile gets its turn."""


def abandoned(group: Group, index: Index) -> Iterator[Lv]:
    """Yield the unfinished volumes of this node's earlier runs, and of nodes that have left."""
    for directory in index.subdirectories(UNFINISHED):
        if _is_ours(group, posixpath.basename(directory)):
            found = index.directory(directory)
            yield from (found[name] for name in sorted(found.keys() - group.unfinished))


def _is_ours(group: Group, node: str) -> bool:
    return node == group.node or not group.shared or group.has_left(node)


def _without_wiper(group: Group, index: Index) -> list[Lv]:
    return [lv for lv in index.freed if lv.wiper != group.node and _is_ours(group, lv.wiper or "")]


async def clean_up(group: Group) -> None:
    while True:
        await allocation.free(group, lambda index: abandoned(group, index))
        if _without_wiper(group, await group.index()):
            async with group.changing() as change:
                await change.commit(free=_without_wiper(group, change.index)[:MAX_CHANGED_AT_ONCE])
        if await _wipe_for_a_while(group):
            return


async def wipe(group: Group) -> None:
    """Wipe and remove the LVs that this node has freed, except those that a host has open."""
    while not await _wipe_for_a_while(group):
        await trio.lowlevel.checkpoint()


async def _wipe_for_a_while(group: Group) -> bool:
    """Return whether nothing more can be wiped now. The smallest LV goes first."""
    async with group.wiping:
        if not (own := [lv for lv in (await group.index()).freed if lv.wiper == group.node]):
            return True
        # Only after the list: from then on, no host can map them.
        claimed = {lv for host in await group.hosts.others() for lv in host.claims}
        for lv in sorted(own, key=lambda lv: lv.size_bytes):
            if lv.name in claimed or (left_bytes := await _zero(group, lv)) is None:
                continue
            if left_bytes:
                return False
            async with group.changing():
                await group.client.remove(group.uuid, [lv.name], group.node)
        return True


async def _zero(group: Group, lv: Lv) -> int | None:
    """Return the bytes that are left after a slice of time; None if the LV is in use."""
    if lv.name in group.in_use:
        return None
    end = trio.current_time() + SLICE_SECONDS
    try:
        while True:
            rate = group.wipe_bytes_per_second
            left_bytes = await group.client.wipe(group.uuid, lv.name, group.node, rate)
            if not left_bytes or trio.current_time() >= end:
                return left_bytes
    except (VmConflictError, VmNotFoundError) as exc:
        log.debug("not wiping %s of pool %s yet: %s", lv.name, group.name, exc)
        return None


async def find_held_space(group: Group) -> Caveat | None:
    """Report the freed LVs whose wipe waits for a node that has been silent for long."""
    if not (freed := (await group.index()).freed):
        return None
    held = {
        host.node: [lv for lv in freed if lv.name in host.claims or lv.wiper == host.node]
        for host in await group.hosts.others()
        if host.silent_seconds > SILENT_SECONDS
    }
    if not (lvs := {lv.name: lv.size_bytes for found in held.values() for lv in found}):
        return None
    nodes = ", ".join(sorted(node for node, found in held.items() if found))
    return Caveat(
        "pool.space_held",
        f"{format_size(sum(lvs.values()))} of deleted volumes in pool {group.name} cannot be "
        f"reused, because node {nodes} must first close or wipe them",
        "start that node again; if it is gone for good, run `novacron node remove`",
    )
