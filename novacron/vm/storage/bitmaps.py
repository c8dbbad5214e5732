"""The dirty bitmaps of a running QEMU, which tell backups and replicas what has changed.

A usable bitmap on a disk's active volume covers every write since it was added. Whatever replaces
that volume must carry the bitmap over or lose it: a missing bitmap only costs a full read.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final
from weakref import WeakKeyDictionary

import trio

from novacron.vm.storage.block_nodes import RunningVm, execute_if_possible

BACKUP_PREFIX: Final = "backup-"
REPLICA_PREFIX: Final = "since-"
SITE_PREFIX: Final = "site-"
PREFIXES: Final = (BACKUP_PREFIX, REPLICA_PREFIX, SITE_PREFIX)
_INTERIM: Final = "interim"

Action = dict[str, Any]  # of a QMP transaction

_known: WeakKeyDictionary[RunningVm, dict[str, dict[str, bool]]] = WeakKeyDictionary()
"""Per QEMU and block node, the bitmaps that it may have, and whether each records writes. Cached,
because listing them blocks QEMU for seconds on a long backing chain."""


def site_bitmap(tracker: str, round_id: str = "") -> str:
    """Return the name of the bitmap of the writes since a site's round; without one, its prefix."""
    return f"{SITE_PREFIX}{tracker}/{round_id}"


def clear_cache(guest: RunningVm) -> None:
    """Call this if QEMU may load bitmaps from a file under a node name that it has used before."""
    _known.pop(guest, None)


async def _candidates(guest: RunningVm, node: str) -> dict[str, bool]:
    nodes = _known.setdefault(guest, {})
    if node not in nodes:
        for one in await guest.execute("query-named-block-nodes", {"flat": True}):
            nodes[one["node-name"]] = {
                bitmap["name"]: bitmap["recording"]
                for bitmap in one.get("dirty-bitmaps", ())
                if bitmap.get("name", "").startswith(PREFIXES)
            }
    return nodes.setdefault(node, {})


async def count(guest: RunningVm, node: str) -> int:
    """Return how many bitmaps the node has at most. Unlike :func:`usable`, this removes none."""
    return len(await _candidates(guest, node))


async def usable(guest: RunningVm, node: str) -> set[str]:
    """Return the node's usable bitmaps, and remove the others, which would block a resize."""
    found = set()
    for name, recording in list((await _candidates(guest, node)).items()):
        # QEMU refuses this for a bitmap that is missing, or inconsistent after a crash.
        probe = {"node": node, "name": name}
        if recording and await execute_if_possible(guest, "block-dirty-bitmap-enable", probe):
            found.add(name)
        else:
            await remove(guest, node, name)
    return found


async def add(guest: RunningVm, node: str, name: str) -> None:
    """Start recording writes. The bitmap is stored in the file, unless its format is too old."""
    (await _candidates(guest, node))[name] = True
    bitmap = {"node": node, "name": name}
    if not await execute_if_possible(
        guest, "block-dirty-bitmap-add", bitmap | {"persistent": True}
    ):
        await guest.execute("block-dirty-bitmap-add", bitmap)


async def remove(guest: RunningVm, node: str, name: str) -> None:
    await execute_if_possible(guest, "block-dirty-bitmap-remove", {"node": node, "name": name})
    (await _candidates(guest, node)).pop(name, None)


async def keep_in_memory(guest: RunningVm, node: str) -> None:
    """Take the node's bitmaps out of its file. They keep recording, but would end with QEMU."""
    for name in await usable(guest, node):
        await _recreate(guest, node, name, persistent=False)


async def store_again(guest: RunningVm) -> None:
    """Undo :func:`keep_in_memory` on all nodes. Idempotent."""
    for node in await guest.execute("query-named-block-nodes", {"flat": True}):
        for bitmap in node.get("dirty-bitmaps", ()) if node["drv"] == "qcow2" else ():
            name = bitmap.get("name", "")
            if name.startswith(PREFIXES) and bitmap["recording"] and not bitmap["persistent"]:
                await _recreate(guest, node["node-name"], name, persistent=True)


async def _recreate(guest: RunningVm, node: str, name: str, *, persistent: bool) -> None:
    """QEMU cannot change whether a bitmap is stored, nor reuse a name within one transaction."""

    async def rename(old: str, new: str, *, persistent: bool) -> bool:
        added = {"node": node, "name": new, "persistent": persistent}
        actions = [
            {"type": "block-dirty-bitmap-add", "data": added},
            merge_action(node, old, node, new),
            {"type": "block-dirty-bitmap-remove", "data": {"node": node, "name": old}},
        ]
        return await execute_if_possible(guest, "transaction", {"actions": actions})

    await remove(guest, node, _INTERIM)  # A node that was killed leaves it behind.
    # Under its interim name the bitmap is lost, and the next backup reads the whole disk.
    with trio.CancelScope(shield=True):
        if not await rename(name, _INTERIM, persistent=False):
            return
        if not await rename(_INTERIM, name, persistent=persistent):
            # The file is full, or its format too old.
            await rename(_INTERIM, name, persistent=False)


def copy_actions(guest: RunningVm, source: str, target: str, names: Iterable[str]) -> list[Action]:
    """Return the actions that copy bitmaps to the block node *target*, which has none."""
    known = _known.setdefault(guest, {})[target] = dict.fromkeys(sorted(names), True)
    actions: list[Action] = []
    for name in known:
        new = {"node": target, "name": name, "persistent": True}
        actions.append({"type": "block-dirty-bitmap-add", "data": new})
        actions.append(merge_action(source, name, target, name))
    return actions


async def overlay_actions(guest: RunningVm, node: str, overlay: str) -> list[Action]:
    """Return the actions that carry the bitmaps of *node* to its new *overlay*."""
    names = await usable(guest, node)
    # A replica never reads the bitmaps of a backing file, from which QEMU cannot remove them later.
    return copy_actions(guest, node, overlay, names) + [
        {"type": "block-dirty-bitmap-remove", "data": {"node": node, "name": name}}
        for name in names
        if name.startswith(REPLICA_PREFIX)
    ]


def merge_action(source: str, source_name: str, target: str, target_name: str) -> Action:
    bitmaps = [{"node": source, "name": source_name}]
    data = {"node": target, "target": target_name, "bitmaps": bitmaps}
    return {"type": "block-dirty-bitmap-merge", "data": data}


async def replace(guest: RunningVm, source: str, target: str) -> None:
    """Replace the bitmaps of *target*, to which a job mirrors *source*, with those of *source*."""
    for name in list(await _candidates(guest, target)):
        await remove(guest, target, name)
    if actions := copy_actions(guest, source, target, await usable(guest, source)):
        await execute_if_possible(guest, "transaction", {"actions": actions})
