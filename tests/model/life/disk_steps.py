"""Steps on the disks and snapshots of one VM."""

from __future__ import annotations

from dataclasses import replace

from tests.model.disk_bytes import Content
from tests.model.life.model import DISK_BYTES, Vm
from tests.model.life.operators import Operator, refused_for, step
from tests.model.life.vm_steps import send_rounds


def _why_not_in(vm: Vm, disk: str, pool: str) -> str:
    is_new = pool not in {vm.home, *vm.pools.values()}
    return replace(vm, pools=vm.pools | {disk: pool}).why_unfit() if is_new else ""


@step
def add_disk(operator: Operator, vm: Vm, pool: str) -> None:
    name = f"data{next(operator.serials)}"
    with refused_for(_why_not_in(vm, name, pool)):
        request = {"name": name, "size_bytes": DISK_BYTES, "pool": pool}
        operator.change(vm, "vm.disk.add", "POST vms/{}/disks", request)
        vm.disks, vm.pools = vm.disks | {name: Content(DISK_BYTES)}, vm.pools | {name: pool}
        send_rounds(operator, vm)


@step
def remove_disk(operator: Operator, vm: Vm, disk: str) -> None:
    """It becomes the last entry of the trash."""
    with refused_for(vm.settings.protect and "is protected"):
        operator.change(vm, "vm.disk.remove", f"DELETE vms/{{}}/disks/{disk}")
        vm.site.trash.append(vm.site.keep(vm, reason="disk-remove"))
        vm.disks = {name: content for name, content in vm.disks.items() if name != disk}
        vm.pools = {name: vm.pools[name] for name in vm.disks}
        send_rounds(operator, vm)


@step
def move_disk(operator: Operator, vm: Vm, disk: str, pool: str) -> None:
    with refused_for(_why_not_in(vm, disk, pool)):
        operator.change(vm, "vm.disk.move", f"POST vms/{{}}/disks/{disk}/move", {"pool": pool})
        vm.pools = vm.pools | {disk: pool}
        send_rounds(operator, vm)


@step
def snapshot(operator: Operator, vm: Vm) -> str:
    name = f"state{next(operator.serials)}"
    operator.change(vm, "vm.snapshot", "POST vms/{}/snapshots", {"name": name})
    vm.snapshots = vm.snapshots | {name: replace(vm)}
    return name


@step
def delete_snapshot(operator: Operator, vm: Vm, name: str) -> None:
    operator.change(vm, "vm.snapshot.delete", f"DELETE vms/{{}}/snapshots/{name}")
    vm.snapshots = {key: value for key, value in vm.snapshots.items() if key != name}


@step
def restore_snapshot(operator: Operator, vm: Vm, name: str, *, discard: bool = False) -> None:
    """Unless they are discarded, the former disks become the last entry of the trash."""
    verb, then = "revert" if discard else "restore", vm.snapshots[name]
    with refused_for(vm.why_not_rolled_back(then)):
        operator.change(vm, f"vm.{verb}", f"POST vms/{{}}/{verb}", {"snapshot": name})
        vm.site.trash += [] if discard else [vm.site.keep(vm, reason="restore")]
        vm.roll_back(then)
        send_rounds(operator, vm)
