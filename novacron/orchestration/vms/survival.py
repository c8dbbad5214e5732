"""Which machines can survive their node."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.pools import Pool
from novacron.vm.storage.volumes import volumes_of


def obstacle(machine: Vm, images: Mapping[str, Image], pools: Iterable[Pool]) -> str:
    """Why no other node could start *machine*; empty: one can. *images*: those known here, by id."""
    if machine.replicate_seconds:
        return ""
    shared = {pool.name for pool in pools if pool.shared}
    for disk in machine.disks:
        if disk.pool not in shared:
            return f"its disk {disk.name} lies in the pool {disk.pool}, which is not shared"
    for pool in sorted({machine.pool} | {layer.pool for layer in volumes_of(machine)}):
        if pool not in shared:
            return f"it has files in the pool {pool}, which is not shared"
    for part, id in (("kernel", machine.kernel), ("initrd", machine.initrd)):
        image = images.get(id) if id else None
        if image is not None and image.pool not in shared:
            return f"its {part} lies in the pool {image.pool}, which is not shared"
    return ""


def unfenced(hypervisor: str) -> list[str]:
    """When a machine that another node has taken may still run or write here, whatever the launcher does.

    Args:
      hypervisor: What this host itself runs on; ``none``: bare metal.
    """
    found = [
        "node and launcher that are both frozen while the machine is not",
        "writes that take more than 3 s to reach a shared pool",
    ]
    if hypervisor != "none":
        found.append(f"a pause of this host, which is a virtual machine itself ({hypervisor})")
    return found


def check_replicable(machine: Vm, pools: Iterable[Pool]) -> None:
    """Raises VmConflictError: it is to have a replica, and has files in a shared pool."""
    used = {machine.pool} | {layer.pool for layer in volumes_of(machine)}
    for pool in pools:
        if machine.replicate_seconds and pool.shared and pool.name in used:
            raise VmConflictError(
                f"{machine.name} cannot have both a replica and files in the pool {pool.name}",
                why="that pool is shared: after the loss of a node its files would be newer than the replica",
                remedy="have all of it in shared pools, which needs no --replicate, or nothing of it",
            )


def check_survives(machine: Vm, images: Mapping[str, Image], pools: Sequence[Pool]) -> None:
    """Raises VmConflictError: it is to outlive its node, and could not."""
    check_replicable(machine, pools)
    if machine.on_node_loss == "restart" and (why := obstacle(machine, images, pools)):
        raise VmConflictError(
            f"{machine.name} cannot restart on another node",
            why=why,
            remedy="have its disks copied to another node with --replicate 5m, or "
            "have all of it in a pool that every node mounts, and name that in vm.shared_pools; "
            "`novacron pool` shows which are shared",
            key="vm.shared_pools",
        )
