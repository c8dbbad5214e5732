"""What a VM that comes back cannot have, because its original or another VM has it. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import TypeVar

from novacron.orchestration.host.hooks import Origin
from novacron.orchestration.host.ports import format_port, other_publisher
from novacron.orchestration.vms.blueprint import new_mac
from novacron.orchestration.vms.nic_warnings import notes_on_macs
from novacron.parsing.project_names import name_for
from novacron.record import Record
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Hardware, Nic, Publish, Vm

AnyHardware = TypeVar("AnyHardware", bound=Hardware)


class ReturningVm(Record):
    """The VM that a restore would create, before its NICs are reserved."""

    vm: Vm
    origin: Origin
    notes: list[str]
    """What it lacks of all that its original had, as the restore will say."""
    taken: list[str]
    """What other VMs have reserved. The restore names the MACs and addresses that it got instead."""


def as_copy(vm: Vm, doubt: str) -> tuple[Vm, list[str]]:
    """Return *vm* such that it cannot clash with its original, which may exist for *doubt*."""
    ports = [format_port(port) for nic in vm.nics for port in nic.publish]
    lacks = {
        "its MAC addresses": vm.nics,
        f"its published ports ({', '.join(ports)})": ports,
        "fail-over": vm.on_node_loss == "restart",
        "its replica": vm.replicate_seconds,
        "autostart": vm.autostart == "always",
    }
    changes = {
        "autostart": "never" if vm.autostart == "never" else "last",
        "on_node_loss": "wait",
        "replicate_seconds": 0,
    }
    lost = ", ".join(what for what, had in lacks.items() if had)
    copy = without_ports(with_new_macs(vm)).model_copy(update=changes)
    return copy, [f"{doubt}, so {vm.name} is a copy without {lost}"] if lost else []


def without_taken(
    vm: Vm, others: Collection[Vm], check_host_ports: Callable[[Vm, list[Publish]], None]
) -> tuple[Vm, list[str]]:
    """Return *vm* without the MACs and ports of its user NICs that this host's *others* have.

    No reservation covers those. *check_host_ports* raises for a port that a gateway publishes.
    """
    notes = []

    def is_free(port: Publish) -> bool:
        try:
            check_host_ports(vm, [port])
        except VmConflictError:
            user = "a gateway"
        else:
            if (other := other_publisher(port, others)) is None:
                return True
            user = name_for(vm.name, other.name, "VM")
        notes.append(f"port {format_port(port)} is in use by {user}, so it is no longer published")
        return False

    macs = {nic.mac.lower() for other in others for nic in other.nics if not nic.isolated}
    taken = {nic.id for nic in vm.nics if nic.kind == "user" and nic.mac.lower() in macs}
    nics = tuple(
        nic.model_copy(update={"publish": tuple(filter(is_free, nic.publish))})
        if nic.kind == "user"
        else nic
        for nic in vm.nics
    )
    kept = with_new_macs(vm.model_copy(update={"nics": nics}), taken)
    return kept, [*notes_on_macs(vm, kept), *notes]


def notes_on_shared_ports(vm: Vm, others: Collection[Vm]) -> Iterator[str]:
    """Name the ports that *vm* keeps although one of this host's *others* publishes them too."""
    for port in vm.published_ports():
        if other := other_publisher(port, others):
            user = name_for(vm.name, other.name, "VM")
            yield f"{user} also publishes port {format_port(port)}, so only one of the two can run"


def with_new_macs(vm: Vm, nic_ids: Collection[str] | None = None) -> Vm:
    """Return *vm* with other MACs on these NICs or on all, also in its snapshots."""
    every_hardware = [vm, *(one.hardware for one in vm.snapshots if one.hardware)]
    ids = {nic.id for one in every_hardware for nic in one.nics} if nic_ids is None else nic_ids
    macs = {id: new_mac() for id in ids}
    return _with_nics(vm, lambda nic: nic.model_copy(update={"mac": macs.get(nic.id, nic.mac)}))


def without_ports(vm: Vm) -> Vm:
    return _with_nics(vm, lambda nic: nic.model_copy(update={"publish": ()}))


def _with_nics(vm: Vm, change: Callable[[Nic], Nic]) -> Vm:
    def changed(hardware: AnyHardware) -> AnyHardware:
        return hardware.model_copy(update={"nics": tuple(map(change, hardware.nics))})

    snapshots = tuple(
        one.model_copy(update={"hardware": one.hardware and changed(one.hardware)})
        for one in vm.snapshots
    )
    return changed(vm).model_copy(update={"snapshots": snapshots})
