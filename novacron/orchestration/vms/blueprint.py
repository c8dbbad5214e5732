"""Builds the stored VM record from a create or edit request."""

from __future__ import annotations

import secrets
from typing import Any

from novacron.orchestration.requests import CreateVm, EditVm
from novacron.orchestration.vms.inventory import Inventory
from novacron.text import readable
from novacron.units import MIB
from novacron.vm.cloud_init.seed import check_user_data, read_ssh_key
from novacron.vm.devices.cdrom import cdrom_disk
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.devices.registry import cdroms
from novacron.vm.devices.seed import seed_disk
from novacron.vm.errors import VmInvalidError
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.settings import SETTINGS
from novacron.vm.spec import Disk, Image, Nic, Vm, new_id
from novacron.vm.storage.volumes import new_name


def describe(wanted: CreateVm, inventory: Inventory, machine_type: str) -> Vm:
    """Build the VM record for a create request. Raises VmNotFoundError, VmInvalidError."""
    id = new_id()
    disks = []
    image = inventory.image(wanted.image, ("disk",)) if wanted.image else None
    if image is not None or wanted.disk_bytes is not None:
        disks.append(_root(wanted, id, image))
    kernel = inventory.image(wanted.kernel, ("boot",)) if wanted.kernel else None
    initrd = inventory.image(wanted.initrd, ("boot",)) if wanted.initrd else None
    if kernel is None and (initrd is not None or wanted.append):
        raise VmInvalidError(
            f"cannot create {wanted.name}",
            why="an initrd or a kernel command line requires a kernel",
            remedy="specify a kernel with --kernel",
        )
    medium = inventory.image(wanted.iso, ("iso",)) if wanted.iso else None
    if medium is not None:
        disks.append(cdrom_disk(medium))
    if not disks and kernel is None:
        raise VmInvalidError(
            f"cannot create {wanted.name}",
            why="no boot source was given",
            remedy="specify an image with --image (`novacron image list`), an ISO with --iso, or a kernel with --kernel",
        )
    if image is not None or kernel is not None or wanted.ssh_keys or wanted.user_data:
        disks.append(seed_disk(id, wanted.pool))
    settings = _given_settings(wanted, inventory)
    settings.setdefault("cpu_model", CPU_MODEL)
    settings.setdefault("display", "vnc" if medium else "none")
    settings["append"] = wanted.append or ("console=ttyS0" if kernel else "")
    vm = Vm(
        **settings,
        id=id,
        name=wanted.name,
        pool=wanted.pool,
        machine_type=machine_type,
        kernel=kernel.id if kernel else None,
        initrd=initrd.id if initrd else None,
        disks=tuple(disks),
        nics=(
            Nic(
                kind="bridge" if wanted.bridge else "user",
                bridge=wanted.bridge,
                mac=new_mac(),
                publish=tuple(port.stored() for port in wanted.publish),
            ),
        ),
        image=(image or medium or kernel).name if image or medium or kernel else None,  # type: ignore[union-attr]
        ssh_keys=tuple(key for text in wanted.ssh_keys for key in read_ssh_key(text)),
        user_data=check_user_data(wanted.user_data) if wanted.user_data else "",
    )
    return inventory.with_current_names(vm)


def edited(vm: Vm, request: EditVm, inventory: Inventory) -> Vm:
    """Return a copy of *vm* with the changes in *request* applied.

    Raises VmNotFoundError, VmInvalidError: ``after`` names no VM of this node.
    """
    changes = _given_settings(request, inventory)
    if request.name is not None:
        changes["name"] = request.name
    if request.publish is not None and vm.nics:
        ports = tuple(port.stored() for port in request.publish)
        changes["nics"] = (vm.nics[0].model_copy(update={"publish": ports}), *vm.nics[1:])
    if request.eject:
        changes["disks"] = tuple(disk for disk in vm.disks if disk not in cdroms(vm))
    # A name given in this request refers to the VM that currently has it.
    given = {name for key in ("after", "near", "away_from") for name in changes.get(key, ())}
    changes["related_ids"] = {name: id for name, id in vm.related_ids.items() if name not in given}
    return inventory.with_current_names(vm.model_copy(update=changes))


def needs_restart(before: Vm, after: Vm) -> bool:
    """Return whether part of an edit takes effect only after the VM restarts."""
    return before.nics != after.nics or any(
        one.needs_restart(getattr(after, name))
        for name, one in SETTINGS.items()
        if getattr(before, name) != getattr(after, name)
    )


def _given_settings(request: CreateVm | EditVm, inventory: Inventory) -> dict[str, Any]:
    """Return the VM settings given in *request*, in their stored form."""
    given = request.model_dump(include=set(SETTINGS), exclude_none=True)
    if "memory_bytes" in given:
        given["memory_bytes"] -= given["memory_bytes"] % MIB
    if "after" in given:
        given["after"] = tuple(inventory.machine(reference).name for reference in given["after"])
    return given


def new_mac() -> str:
    """Return a random MAC address in QEMU's range (24 bits: a 3 % collision risk at 1,000 VMs)."""
    return "52:54:00:" + ":".join(f"{byte:02x}" for byte in secrets.token_bytes(3))


def _root(wanted: CreateVm, id: str, image: Image | None) -> Disk:
    size = wanted.disk_bytes or (image.size_bytes if image else 0)
    if image is not None and size < image.size_bytes:
        raise VmInvalidError(
            f"cannot create a {readable(size)} disk for {wanted.name}",
            why=f"image {image.name} needs at least {readable(image.size_bytes)}",
            remedy=f"use --disk {readable(image.size_bytes).replace(' ', '')} or more, or omit --disk",
        )
    return Disk(
        name="root",
        pool=wanted.pool,
        file=new_name(id, "root"),
        size_bytes=size,
        image=image.id if image else None,
        slot=BOOT_DISK_SLOT,
    )
