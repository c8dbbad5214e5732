"""The pools that receive a VM which migrates from another site. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.sites.copies import rules
from novacron.orchestration.sites.recovery import adaptation
from novacron.orchestration.sites.recovery.adaptation import Terms
from novacron.vm.devices.registry import writable_disks
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.storage.pool import Pool


def target_pools(
    vm: Vm,
    pairing: Pairing,
    terms: Terms,
    chosen: Mapping[str, str],
    present: Sequence[Pool],
    node_name: str,
) -> dict[str, str]:
    """Return this node's pool for each of the partner's that *vm* uses. Raises VmError.

    A disk goes where a switch would put it, or where the operator has *chosen*, and never to a
    substitute: there it might lose its fail-over without a word. The pools that single disks
    return to are checked too.
    """
    usable = [one.name for one in present if one.capabilities.qcow2_volumes]
    granted = rules.granted_pools(pairing.grants)
    fallback = next((one for one in granted if one in usable), granted[0])
    found = adaptation.pool_map(vm, terms, fallback)
    with_data = {vm.pool, *(disk.pool for disk in writable_disks(vm))}
    for theirs, pool in sorted(found.items()):
        if theirs in chosen:
            rules.check_pool(pairing, pool := chosen[theirs])
        elif pool not in usable and theirs not in with_data:
            pool = fallback
        found[theirs] = pool
    former = adaptation.former_disk_pools(vm, terms, chosen)
    returning = [(disk.pool, former[disk.id]) for disk in vm.disks if disk.id in former]
    for theirs, pool in sorted([*found.items(), *returning]):
        if pool not in usable:
            option = f"--map-pool {theirs}={fallback if fallback in usable else 'POOL'}"
            if all(one.name != pool for one in present):
                why, remedy = (
                    f"{node_name} has no such pool",
                    f"choose another node, or add {option}",
                )
            else:
                why = "a migration from another site writes only qcow2 disks, and not to Ceph"
                remedy = (
                    f"add {option}, which must be a granted directory or LVM pool, and afterwards run "
                    "`novacron vm disk move` at that site; or use `novacron site switch`"
                )
            what = f"cannot accept {vm.name} in pool {pool}"
            raise VmUnavailableError(what, why=why, remedy=remedy)
    return found
