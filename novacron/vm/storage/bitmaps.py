"""The dirty bitmaps of a running QEMU, which tell backups and replicas what has changed.

A usable bitmap on a disk's active volume covers every write since it was added. Whatever replaces
that volume must carry the bitmap over or lose it: a missing bitmap only costs a full read.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final
from weakref import WeakKeyDictionary

from novacron.vm.storage.block_nodes import RunningVm, execute_if_possible

BACKUP_PREFIX: Final = "backup-"
REPLICA_PREFIX: Final = "since-"
SITE_PREFIX: Final = "site-"
PREFIXES: Final = (BACKUP_PREFIX, REPLICA_PREFIX, SITE_PREFIX)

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
