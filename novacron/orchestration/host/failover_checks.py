"""Checks whether a VM can fail over to another node."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.volumes import owned_pools, volumes_of

if TYPE_CHECKING:
    from novacron import responses

REPLICA_GRACE_SECONDS: Final = 300.0
"""Beyond two intervals, as in the alert NovaCronReplicaBehind."""


def failover_blocker(vm: Vm, images: Mapping[str, Image], pools: Iterable[Pool]) -> str:
    """Return why no other node could start *vm* unattended, or an empty string."""
    pools = list(pools)
    if (why := recovery_blocker(vm, images, pools)) or vm.replicate_seconds:
        return why
    return _refusal_by_pool(vm, pools)


def _refusal_by_pool(vm: Vm, pools: Sequence[Pool]) -> str:
    for pool in pools:
        if (why := pool.why_no_failover()) and pool.name in owned_pools(vm):
            return f"pool {pool.name} refuses fail-over: {why}"
    return ""


def recovery_blocker(vm: Vm, images: Mapping[str, Image], pools: Iterable[Pool]) -> str:
    """Return why no other node could start *vm*, or an empty string. *images* is keyed by id."""
    if vm.replicate_seconds:
        return ""
    shared = {pool.name for pool in pools if pool.shared}
    for disk in vm.disks:
        if disk.pool not in shared:
            return f"disk {disk.name} is in pool {disk.pool}, which is not shared"
    for pool in sorted({vm.pool} | {layer.pool for layer in volumes_of(vm)}):
        if pool not in shared:
            return f"the VM has files in pool {pool}, which is not shared"
    for part, id in (("kernel", vm.kernel), ("initrd", vm.initrd)):
        image = images.get(id) if id else None
        if image is not None and image.pool not in shared:
            return f"the VM's {part} is in pool {image.pool}, which is not shared"
    return ""


def notes_on_protection(vm: Vm, images: Mapping[str, Image], pools: Sequence[Pool]) -> list[str]:
    """Name the protection that a restored *vm* asks for and lacks. That refuses no restore."""
    try:
        check_replicable(vm, pools)
    except VmConflictError as exc:
        return [f"{exc.what}, so it gets no replica"]
    why = failover_blocker(vm, images, pools) if vm.on_node_loss == "restart" else ""
    return [f"{vm.name} cannot fail over: {why}"] if why else []


def keeps_quorum(voters: Collection[str], without: Collection[str]) -> bool:
    return 2 * sum(one not in without for one in voters) > len(voters)


def why_replica_behind(
    replica: responses.ReplicaView, interval_seconds: float, down_nodes: Collection[str], now: float
) -> str:
    """Return why a listed replica is not current, or an empty string. *down_nodes* are names."""
    if replica["why"]:
        return replica["why"]
    if replica["node"] in down_nodes:
        return f"it is on {replica['node']}, which is unreachable"
    is_old = now - (replica["copied_at"] or 0.0) > 2 * interval_seconds + REPLICA_GRACE_SECONDS
    return "it is more than two intervals old" if is_old else ""


def fencing_gaps(hypervisor: str, fences: Collection[str]) -> list[str]:
    """List the cases in which fencing cannot stop a failed-over VM from running or writing here.

    *hypervisor* is what this host itself runs on; ``none`` means bare metal. *fences* are the kinds
    that its VMs have. A VM that is only left running still answers on its network.
    """
    found = ["a freeze of both node and launcher while the VM keeps running"]
    if "none" in fences:
        found.append("writes that take more than 3 s to reach a shared directory")
    if hypervisor != "none":
        found.append(f"a pause of this host, which is itself a VM ({hypervisor})")
    return found


def check_replicable(vm: Vm, pools: Iterable[Pool]) -> None:
    """Raise VmConflictError if *vm* is replicated but has files in a pool that cannot be."""
    used = {vm.pool} | {layer.pool for layer in volumes_of(vm)}
    for pool in pools:
        is_suitable = pool.capabilities.qcow2_volumes and not pool.shared
        if vm.replicate_seconds and pool.name in used and not is_suitable:
            raise VmConflictError(
                f"{vm.name} cannot have both a replica and files in pool {pool.name}",
                why="the pool is shared, so after a node failure its files would be newer than the replica"
                if pool.shared
                else "only qcow2 files can be replicated",
                remedy="use only shared pools, which need no --replicate, or only local pools",
            )


def check_can_fail_over(vm: Vm, images: Mapping[str, Image], pools: Sequence[Pool]) -> None:
    """Raise VmConflictError if *vm* has fail-over enabled but could not fail over."""
    check_replicable(vm, pools)
    if vm.on_node_loss != "restart":
        return
    if why := recovery_blocker(vm, images, pools):
        raise VmConflictError(
            f"{vm.name} cannot restart on another node",
            why=why,
            remedy="replicate the VM's disks with --replicate 5m, or keep its disks, ISOs and kernel in pools that were added with `novacron pool add`; `novacron pool` shows which are shared",
            key="vm.shared_pools",
        )
    if why := failover_blocker(vm, images, pools):
        raise VmConflictError(
            f"{vm.name} cannot restart on another node",
            why=why,
            remedy="use --on-node-loss wait, with which the VM can still migrate; or remove the cause, and run `novacron pool add` again",
        )
