"""Builds the stored VM record from a create or edit request."""

from __future__ import annotations

import secrets
from collections.abc import Container, Sequence
from typing import TYPE_CHECKING, Any

from novacron.files.stored import new_id
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.relations import check_same_project
from novacron.orchestration.host.vm_references import referenced_vm
from novacron.orchestration.vms.device_models import (
    check_boot_disk,
    with_checked_boot_order,
    with_device_models,
)
from novacron.orchestration.vms.io_defaults import with_chosen_rings
from novacron.orchestration.vms.windows_setup import user_data_for
from novacron.parsing.text import format_count, format_size
from novacron.units import MIB
from novacron.vm.cloud_init.seed import read_ssh_key
from novacron.vm.devices.cdrom import cdrom_disk
from novacron.vm.devices.nic import check_queues_apply
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.devices.registry import cdrom_drives
from novacron.vm.devices.seed import cloud_init_seed_disk
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.pci_layout import PciLayout
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.machine_types import for_chipset
from novacron.vm.settings import ABSENT_UUIDS, SETTINGS
from novacron.vm.spec import Disk, Image, Nic, Publish, Vm
from novacron.vm.storage.volumes import new_name

if TYPE_CHECKING:
    from novacron.orchestration.frame.requests import CreateVm, EditVm


def build_vm(
    request: CreateVm,
    inventory: Inventory,
    machine_type: str,
    id: str = "",
    shared_images: Sequence[Image] = (),
) -> Vm:
    """Build the VM record for a create request. Raises VmNotFoundError, VmInvalidError.

    The request may name *shared_images* by id, although they are not in the inventory yet.
    """
    shared = {image.id: image for image in shared_images}

    def find_image(reference: str, kind: str) -> Image:
        return shared.get(reference) or inventory.image(reference, (kind,))

    id = id or new_id()
    disks: list[Disk] = []
    image = find_image(request.image, "disk") if request.image else None
    if image is not None or request.disk_bytes is not None:
        disks.append(_build_root_disk(request, id, image))
    kernel = find_image(request.kernel, "boot") if request.kernel else None
    initrd = find_image(request.initrd, "boot") if request.initrd else None
    if kernel is None and (initrd is not None or request.append):
        raise VmInvalidError(
            f"cannot create {request.name}",
            why="an initrd or a kernel command line requires a kernel",
            remedy="specify a kernel with --kernel",
        )
    isos = [find_image(one, "iso") for one in (request.iso, *request.extra_isos) if one]
    for one in isos:
        disks.append(cdrom_disk(one, disks))
    iso = isos[0] if isos else None
    if not disks and kernel is None:
        raise VmInvalidError(
            f"cannot create {request.name}",
            why="no boot source was given",
            remedy="specify an image with --image (`novacron image list`), an ISO with --iso, or a kernel with --kernel",
        )
    if image is not None or kernel is not None or request.ssh_keys or request.user_data:
        disks.append(cloud_init_seed_disk(id, request.pool))
    settings = _requested_settings(request, request.name, inventory)
    settings.setdefault("cpu_model", CPU_MODEL)
    settings.setdefault("display", "vnc" if iso or request.os == "windows" else "none")
    settings["append"] = request.append or ("console=ttyS0" if kernel else "")
    vm = Vm(
        **settings,
        id=id,
        name=request.name,
        pool=request.pool,
        machine_type=for_chipset(machine_type, request.chipset),
        kernel=kernel.id if kernel else None,
        initrd=initrd.id if initrd else None,
        disks=tuple(disks),
        nics=(_build_first_nic(request),),
        pci_layout=_inherited_layout(image, request.chipset),
        image=(image or iso or kernel).name if image or iso or kernel else None,  # type: ignore[union-attr]
        ssh_keys=tuple(key for text in request.ssh_keys for key in read_ssh_key(text)),
        user_data=user_data_for(request.os, request.user_data),
    )
    _check_maxima(vm, settings)
    vm = with_chosen_rings(vm)
    return inventory.with_current_names(vm.with_new_generation_id())


def _inherited_layout(image: Image | None, chipset: str) -> PciLayout | None:
    """Return the NICs' places in the VM that *image* was, by which its guest has named them."""
    layout = image.pci_layout if image else None
    return layout if layout and layout.chipset == chipset else None


def outline_vm(request: CreateVm, image_bytes: int) -> Vm:
    """Build as much of the VM as its project judges, without the records of its images."""
    root = _build_root_disk(request, new_id(), None)
    root = root.model_copy(update={"size_bytes": root.size_bytes or image_bytes})
    return Vm(
        name=request.name,
        pool=request.pool,
        cpus=request.cpus,
        cpu_model=request.cpu_model or CPU_MODEL,
        memory_bytes=request.memory_bytes,
        pci_devices=request.pci_devices,
        cpu_shares=request.cpu_shares,
        disks=(root,),
        nics=(_build_first_nic(request),),
    )


def _build_first_nic(request: CreateVm) -> Nic:
    return Nic(
        kind="bridge" if request.bridge else "user",
        bridge=request.bridge,
        mac=new_mac(),
        model=request.nic_model,
        host_loopback=request.host_loopback or bool(request.bridge),
        publish=tuple(port.to_stored_port() for port in request.publish),
    )


def apply_edit(vm: Vm, request: EditVm, inventory: Inventory) -> Vm:
    """Return *vm* with *request* applied; VmNotFoundError, VmInvalidError for a bad ``after``."""
    changes = _requested_settings(request, request.name or vm.name, inventory)
    # The scheduler adds these to a request that has a CPU model.
    changes |= request.model_dump(include={"cpu_flags", "paravirtual"})
    if request.publish is not None and vm.nics:
        ports = tuple(port.to_stored_port() for port in request.publish)
        changes["nics"] = with_published_ports(vm.nics, ports)
    if request.host_loopback is not None:
        changes["nics"] = _with_host_loopback(
            vm, changes.get("nics", vm.nics), request.host_loopback
        )
    if request.eject:
        changes["disks"] = tuple(disk for disk in vm.disks if disk not in cdrom_drives(vm))
    if request.forget_password:
        changes["password"] = None
    # A name given in this request refers to the VM that currently has it.
    named = {name for key in ("after", "near", "away_from") for name in changes.get(key, ())}
    changes["related_ids"] = {name: id for name, id in vm.related_ids.items() if name not in named}
    if "after" in changes:
        changes["former_after"] = {}
    # An interrupted arrival may leave hot-plugged parts in the record.
    renamed = vm.without_plugged().with_name(request.name or vm.name)
    edited = with_chosen_rings(with_device_models(renamed.model_copy(update=changes), request))
    _check_maxima(edited, [key for key in changes if changes[key] != getattr(vm, key)])
    # An ID outlasts the setting, because a running guest has the device until it restarts.
    if not edited.generation_id:
        edited = edited.with_new_generation_id()
    # An unchanged order may name a device that was removed since.
    if edited.boot_order != vm.boot_order:
        edited = with_checked_boot_order(edited)
    if request.disk_buses or edited.boot_order != vm.boot_order:
        check_boot_disk(edited)
    if edited.nic_queues != vm.nic_queues:
        check_queues_apply(edited)
    return inventory.with_current_names(edited)


def with_published_ports(nics: Sequence[Nic], ports: Sequence[Publish]) -> tuple[Nic, ...]:
    """Return *nics* with *ports* on the first private NIC, or else on the user network's."""
    target = min(nics, key=lambda nic: {"private": 0, "user": 1}.get(nic.kind, 2), default=None)
    return tuple(
        nic.model_copy(update={"publish": tuple(ports) if nic is target else ()}) for nic in nics
    )


def _with_host_loopback(vm: Vm, nics: tuple[Nic, ...], allowed: bool) -> tuple[Nic, ...]:
    if allowed and all(nic.kind != "user" for nic in nics):
        raise VmInvalidError(
            f"cannot let {vm.name} reach the host's loopback",
            why="the VM has no NIC on the user network",
            remedy="let the host's service listen on an address that the guest can reach",
        )
    change = {"host_loopback": allowed}
    return tuple(nic.model_copy(update=change) if nic.kind == "user" else nic for nic in nics)


def needs_restart(before: Vm, after: Vm) -> bool:
    """Return whether part of an edit takes effect only after the VM restarts."""
    if (before.cpu_flags, before.paravirtual) != (after.cpu_flags, after.paravirtual):
        return True
    return [*map(_as_launched, before.nics)] != [*map(_as_launched, after.nics)] or any(
        one.needs_restart(getattr(after, name))
        for name, one in SETTINGS.items()
        if getattr(before, name) != getattr(after, name)
    )


def _as_launched(nic: Nic) -> Nic:
    """Return *nic* without the settings that the host or the gateway applies at once."""
    unlimited = {"limit_bits_per_second": 0, "imposed_bits_per_second": None}
    live = {"anti_spoofing": True, "trunk": (), **unlimited}
    return nic.model_copy(update=live | {"publish": () if nic.kind == "private" else nic.publish})


def _requested_settings(
    request: CreateVm | EditVm, name: str, inventory: Inventory
) -> dict[str, Any]:
    settings = request.model_dump(include=set(SETTINGS), exclude_none=True)
    if "memory_bytes" in settings:
        settings["memory_bytes"] -= settings["memory_bytes"] % MIB
    if settings.get("max_memory_bytes", 0) > MIB:  # Less must be refused, and not become none.
        settings["max_memory_bytes"] -= settings["max_memory_bytes"] % MIB
    if "uuid" in settings:
        settings["uuid"] = _checked_uuid(name, settings["uuid"].lower())
    if "tags" in settings:
        settings["tags"] = tuple(sorted(set(settings["tags"])))
    if "after" in settings:
        settings["after"] = tuple(
            _prerequisite_name(name, reference, inventory) for reference in settings["after"]
        )
    related = (one for key in ("after", "near", "away_from") for one in settings.get(key, ()))
    check_same_project(name, related)
    return settings


def _check_maxima(vm: Vm, changed: Container[str]) -> None:
    """Refuse a new maximum below the size. A size may pass an old one, from the next start on."""
    if "max_cpus" in changed and 0 < vm.max_cpus < vm.cpus:
        raise VmInvalidError(
            f"{vm.name} cannot have a maximum of {format_count(vm.max_cpus, 'vCPU')}",
            why=f"the VM has {vm.cpus}",
            remedy="raise --max-cpus or set it to none, or lower --cpus",
        )
    if "max_memory_bytes" in changed and 0 < vm.max_memory_bytes < vm.memory_bytes:
        raise VmInvalidError(
            f"{vm.name} cannot have a maximum of {format_size(vm.max_memory_bytes)} of memory",
            why=f"the VM has {format_size(vm.memory_bytes)}",
            remedy="raise --max-memory or set it to none, or lower --memory",
        )


def _checked_uuid(name: str, uuid: str) -> str:
    if uuid in ABSENT_UUIDS:
        raise VmInvalidError(
            f"cannot give {name} the UUID {uuid}",
            why="a guest takes this value to mean that it has no UUID",
            remedy="choose another, such as one from `uuidgen`",
        )
    return uuid


def _prerequisite_name(name: str, reference: str, inventory: Inventory) -> str:
    """Return the name of the local VM that the VM *name* is to start after. Raises VmError."""
    try:
        return referenced_vm(inventory, reference).name
    except VmNotFoundError as exc:
        raise VmNotFoundError(
            f"{name} cannot start after {reference}",
            why=f"--after orders only the VMs of one node, and {reference} is not on the node of {name}",
            remedy=f"find {reference} with `novacron vm list`; then choose its node with --on, or bring both together with `novacron vm migrate`",
            missing="vm",
        ) from exc


def new_mac() -> str:
    """Return a random MAC address in QEMU's range (24 bits: a 3 % collision risk at 1,000 VMs)."""
    return "52:54:00:" + ":".join(f"{byte:02x}" for byte in secrets.token_bytes(3))


def _build_root_disk(request: CreateVm, id: str, image: Image | None) -> Disk:
    size = request.disk_bytes or (image.size_bytes if image else 0)
    if image is not None and size < image.size_bytes:
        raise VmInvalidError(
            f"cannot create a {format_size(size)} disk for {request.name}",
            why=f"image {image.name} needs at least {format_size(image.size_bytes)}",
            remedy=f"use --disk {format_size(image.size_bytes).replace(' ', '')} or more, or omit --disk",
        )
    return Disk(
        name="root",
        pool=request.pool,
        file=new_name(id, "root"),
        size_bytes=size,
        image=image.id if image else None,
        slot=BOOT_DISK_SLOT,
        bus=request.disk_bus,
    )
