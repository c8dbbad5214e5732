"""Loads a running VM's mappings again, after their LUN has returned under another device number."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.vm.storage.lvm import index
from novacron.vm.storage.lvm.group import Group
from novacron.vm.storage.lvm.service.messages import Volume as Lv
from novacron.vm.storage.lvm.service.origins import ListOutdated


async def find_outdated(group: Group) -> list[Lv]:
    """Return the open LVs whose mappings may lead to a former device. Raises VmError."""
    if not (names := (await group.client.request(ListOutdated(group.uuid)))["names"]):
        return []
    lvs = (await group.index()).lvs
    return [lvs[name] for name in names if name in lvs]


def used_by(vm_id: str, lvs: Sequence[Lv]) -> list[Lv]:
    """Return the VM's own LVs, and the images, which any VM may read."""
    return [lv for lv in lvs if index.vm_of(lv) == vm_id or index.name_of(lv).startswith("images/")]


async def reload(group: Group, vm_id: str) -> None:
    """Let a VM reach the LUN again, so the node must own it. VmConflictError for another LUN."""
    if lvs := used_by(vm_id, await find_outdated(group)):
        # QEMU has them open, so they are claimed.
        async with group.opened(lvs, claim=False, owned_vm=vm_id):
            pass
