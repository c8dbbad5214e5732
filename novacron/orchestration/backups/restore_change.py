"""The plan of ``restore --all`` as a change, by which its VMs' promises are judged. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from novacron.orchestration.backups.restore_placement import Place
from novacron.orchestration.backups.restore_plan import PlannedVm
from novacron.orchestration.host.promises import Change, Ending, PlacedVm
from novacron.orchestration.networks.promises import dropped_ports, published_ports
from novacron.units import VmId
from novacron.vm.cloud_init.seed import instance_id
from novacron.vm.spec import Vm, new_vm_id


def change_of_restores(
    planned: Sequence[PlannedVm],
    places: Mapping[str, Place],
    successors: Mapping[VmId, VmId],
    pool_for: Callable[[str], str],
) -> Change:
    """*successors* has the ids of the VMs that an earlier run has restored, by their former ids."""
    ids = {**successors, **{one.choice.vm.id: new_vm_id() for one in planned}}
    vms, endings = {}, []
    for one in planned:
        vm, where = _restored(one, ids, pool_for), places[one.vm.name]
        vms[vm.id] = PlacedVm(vm, where.node_id, where.node_name)
        endings += dropped_ports(published_ports(one.saved), vm)
        if one.saved.autostart != vm.autostart:
            endings.append(Ending(vm.name, vm.id, "autostart", "", "autostart"))
    return Change(vms=vms, arriving=vms.keys(), endings=endings)


def _restored(one: PlannedVm, ids: Mapping[VmId, VmId], pool_for: Callable[[str], str]) -> Vm:
    vm, firewall = one.vm, one.vm.firewall
    if firewall:
        rules = tuple(
            rule.model_copy(
                update={"peer_vm": rule.peer_vm and ids.get(rule.peer_vm, rule.peer_vm)}
            )
            for rule in firewall.rules
        )
        firewall = firewall.model_copy(update={"rules": rules})
    changes = {
        "id": ids[one.choice.vm.id],
        "ancestors": vm.ancestors_of_copy(one.choice.backup.created_at),
        "instance_id": instance_id(vm),
        "related_ids": {name: ids.get(id, id) for name, id in vm.related_ids.items()},
        "firewall": firewall,
        "pool": pool_for(vm.pool),
        "disks": tuple(disk.model_copy(update={"pool": pool_for(disk.pool)}) for disk in vm.disks),
        "snapshots": (),
        "current": None,
        "wanted": "stopped",
    }
    return vm.model_copy(update=changes)
