"""Rebuilds a partner's offer, so that it names no file, pool or image of its choice. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from novacron.orchestration.migration.adaptation import StorageMapping
from novacron.orchestration.migration.offer import Offer
from novacron.orchestration.sites.recovery.core import MAX_GENERATION
from novacron.parsing.project_names import in_project, project_of
from novacron.placement.default_cpu import is_fitted_from, with_cpu_of
from novacron.units import GIB, VmId
from novacron.vm.devices.cdrom import without_iso
from novacron.vm.devices.registry import required_images, validate_devices
from novacron.vm.devices.seed import cloud_init_seed_disk
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.networks.drivers import driver_of
from novacron.vm.setting_limits import check_limits
from novacron.vm.settings import FULL_NAME_PATTERN, MAX_CPU_MODEL_CHARACTERS
from novacron.vm.spec import Disk, Hardware, Image, Nic, Vm, VmSpec
from novacron.vm.storage import volumes
from novacron.vm.storage.images.formats import MAX_DISK_BYTES
from novacron.vm.storage.pool import Pool

MAX_IMAGES: Final = 64
MAX_MEDIUM_BYTES: Final = 128 * GIB
"""Of a kernel, initrd or ISO, whose import computes the checksum of its holes too."""
_UUID: Final = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_PART_ID: Final = r"[0-9A-Za-z-]{1,64}"


def checked_vm(offer: Offer) -> Vm:
    """Return the offered VM without any status of the partner's hosts. Raises VmInvalidError."""
    theirs = offer.machine
    fields = {*VmSpec.model_fields, "id", "created_at", "wanted", "generation", "generation_id"}
    vm = Vm.model_validate({name: getattr(theirs, name) for name in fields})
    try:
        _check_identity(vm, offer.move)
        check_limits(vm)
        _check_sizes(offer)
        _check_images(vm, offer.images)
    except ValueError as exc:
        raise VmInvalidError(
            "the offer of the other site is invalid",
            why=str(exc),
            remedy="run the same release at both sites",
        ) from None
    validate_devices(vm)
    return vm


def _check_identity(vm: Vm, move: str) -> None:
    if not (re.fullmatch(_UUID, vm.id) and re.fullmatch(_UUID, move)):
        raise ValueError("an id is no UUID")
    if vm.generation_id and not re.fullmatch(_UUID, vm.generation_id):
        raise ValueError("the generation ID is no UUID")
    if not re.fullmatch(FULL_NAME_PATTERN, vm.name):
        raise ValueError(f"{vm.name[:60]!r} is not a valid VM name")
    if not 0 < vm.generation < MAX_GENERATION:
        raise ValueError("the generation is out of range")
    for ids in ([disk.id for disk in vm.disks], [nic.id for nic in vm.nics]):
        if len(set(ids)) < len(ids) or not all(re.fullmatch(_PART_ID, id) for id in ids):
            raise ValueError("the id of a disk or NIC is invalid or repeated")


def _check_sizes(offer: Offer) -> None:
    sizes = [*offer.used_bytes.values(), *offer.data_bytes.values(), offer.memory_bytes]
    sizes += [size for one in offer.images for size in (one.file_bytes, one.size_bytes)]
    sizes += [disk.size_bytes for disk in offer.machine.disks]
    if not all(0 <= size <= MAX_DISK_BYTES for size in sizes):
        raise ValueError("a size is out of range")


def _check_images(vm: Vm, images: Sequence[Image]) -> None:
    kinds = {image.id: image.kind for image in images}
    if len(images) > MAX_IMAGES or len(kinds) < len(images):
        raise ValueError(f"it has an image twice, or more than {MAX_IMAGES}")
    for image in images:
        # In place of a checksum, an import would also take a URL, and fetch it.
        is_valid = re.fullmatch(r"[0-9a-f]{64}", image.sha256) and re.fullmatch(_UUID, image.id)
        if not (is_valid and re.fullmatch(FULL_NAME_PATTERN, image.name)):
            raise ValueError("the id, name or checksum of an image is invalid")
        if image.kind != "disk" and image.file_bytes > MAX_MEDIUM_BYTES:
            raise ValueError(f"image {image.name} is larger than {MAX_MEDIUM_BYTES // GIB} GiB")
    needed = [(id, "boot") for id in (vm.kernel, vm.initrd) if id is not None]
    needed += [(one.image or "", "iso") for one in vm.disks if one.kind == "cdrom" and one.file]
    if any(kinds.get(id) != kind for id, kind in needed) or (vm.initrd and not vm.kernel):
        raise ValueError("it lacks the image of a kernel, initrd or ISO")


def local_offer(
    offer: Offer, vm: Vm, pools: Mapping[str, str], disk_pools: Mapping[str, str], node_name: str
) -> Offer:
    """Return the offer of the adapted *vm* in this site's *pools*, which are by the partner's.

    *disk_pools* has the exceptions, by a disk's id. The NICs in guest networks are left out until
    they are reserved.
    """
    project, home = project_of(vm.name), pools[vm.pool]
    images = tuple(
        one.model_copy(
            update={"name": in_project(project, one.name), "pool": pools.get(one.pool, home)}
        )
        for one in offer.images
    )
    disks = tuple(
        _local_disk(vm.id, disk, disk_pools.get(disk.id, pools[disk.pool]), home)
        for disk in vm.disks
    )
    nics = tuple(nic for nic in vm.nics if nic.network is None)
    vm = vm.model_copy(update={"pool": home, "disks": disks, "nics": nics, "password": None})
    bases = {image.id for image in images if image.kind == "disk"}
    figures = {"used_bytes", "data_bytes", "accelerator", "memory_bytes", "lacking", "cpu"}
    return Offer(
        move=offer.move,
        machine=vm,
        next=_with_stored_cpu(vm.hardware(), offer.next),
        images=images,
        stands_on={
            disk.id: disk.image
            for disk in disks
            if disk.image and disk.image in bases and offer.stands_on.get(disk.id) == disk.image
        },
        same_storage={},
        node_name=node_name,
        **{name: getattr(offer, name) for name in (*figures, "running", "dry_run", "report")},
    )


def _with_stored_cpu(running: Hardware, stored: Hardware) -> Hardware:
    """A guest that has booted on a lesser host gets its CPU flags back at its next start."""
    is_valid = len(stored.cpu_model) <= MAX_CPU_MODEL_CHARACTERS and is_fitted_from(stored, running)
    return with_cpu_of(stored, running) if is_valid else running


def _local_disk(vm_id: VmId, disk: Disk, pool: str, home: str) -> Disk:
    if disk.kind == "seed":
        seed = cloud_init_seed_disk(vm_id, home, config_drive=disk.config_drive)
        return seed.model_copy(update={"id": disk.id})
    disk = disk.model_copy(update={"pool": pool, "restoring": None})
    if disk.kind == "cdrom":
        # The file becomes that of this site's image, and until then names none.
        medium = {"file": volumes.directory_of(vm_id), "format": "raw", "ejected": False}
        return disk.model_copy(update=medium) if disk.file else without_iso(disk, home)
    # Through a raw disk, the partner could write a qcow2 header that names any file of this host.
    return disk.model_copy(update={"file": volumes.new_name(vm_id, disk.name), "format": "qcow2"})


class ProjectMapping(StorageMapping):
    """For a :func:`local_offer`: finds only the images of the VM's project."""

    def __init__(self, offer: Offer, images: Iterable[Image], pools: Sequence[Pool]) -> None:
        project = project_of(offer.machine.name)
        contents = {one.id: (one.kind, one.sha256) for one in offer.images}
        usable = [
            one
            for one in images
            if project_of(one.name) == project
            and contents.get(one.id, (one.kind, one.sha256)) == (one.kind, one.sha256)
        ]
        super().__init__(offer, usable, pools)

    def next_hardware(self, vm: Vm) -> Hardware:
        return with_cpu_of(self._offer.next, vm.hardware().without_plugged())


def check_images_arrived(vm: Vm, images: Mapping[str, Image]) -> None:
    """Raise VmConflictError if *vm* still has a partner's id, which may be another project's."""
    ids = required_images(vm) | {
        one.image or "" for one in vm.disks if one.kind == "cdrom" and one.file
    }
    if not all(id in images and project_of(images[id].name) == project_of(vm.name) for id in ids):
        raise VmConflictError(
            f"cannot accept {vm.name}",
            why="its kernel, initrd or ISO has not arrived",
            remedy="migrate it again",
        )


def check_guest_unchanged(theirs: Vm, vm: Vm) -> None:
    """Raise VmConflictError if the guest of *theirs* could not keep running as *vm*."""
    changes = [_nic_change(old, new) for old, new in zip(theirs.nics, vm.nics, strict=True)]
    if vm.cpu_model != theirs.cpu_model:
        changes.append(f"it would get the CPU model {vm.cpu_model} for {theirs.cpu_model}")
    if vm.pci_devices:
        changes.append("it would get PCI devices")
    if why := "; ".join(filter(None, changes)):
        raise VmConflictError(
            f"cannot live-migrate {vm.name} to this site",
            why=f"{why}, which a running guest cannot follow",
            remedy="add --offline; or, for a NIC, choose a network like its own with --map-network",
        )


def _nic_change(old: Nic, new: Nic) -> str:
    nic = f"in network {driver_of(new).network_name}, the NIC {new.mac}"
    if new.kind != ("lan" if old.kind == "bridge" else old.kind) and new.kind != old.kind:
        return f"{nic} would change from {old.kind} to {new.kind}"
    for address, kept in ((old.ipv4, new.ipv4), (old.ipv6, new.ipv6)):
        if address and address != kept:
            return f"{nic} would lose its address {address[:64]}"
    if (old.model, old.mtu, old.queues) != (new.model, new.mtu, new.queues):
        return f"{nic} would get another model, MTU or number of queues"
    return ""
