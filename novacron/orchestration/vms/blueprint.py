"""From what an operator asked for to the complete description that is kept."""

from __future__ import annotations

import secrets

from novacron.orchestration.requests import CreateVm
from novacron.orchestration.vms.inventory import Inventory
from novacron.text import readable
from novacron.units import MIB
from novacron.vm.cloud_init.seed import check_user_data, read_ssh_key
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.qemu.command_line import CPU_MODEL, FIRST_DISK_SLOT, LAST_DISK_SLOT, SEED_SLOT
from novacron.vm.spec import Disk, Image, Nic, Vm, new_id

CDROM_UNIT = 1
"""The second channel of the IDE controller."""


def describe(wanted: CreateVm, inventory: Inventory, machine_type: str) -> Vm:
    """The description of the machine that *wanted* asks for.

    Raises:
      VmNotFoundError, VmInvalidError: it names what is not there, or what cannot be together.
    """
    id = new_id()
    disks = []
    image = inventory.image(wanted.image, ("disk",)) if wanted.image else None
    if image is not None or wanted.disk_bytes is not None:
        disks.append(_root(wanted, id, image))
    kernel = inventory.image(wanted.kernel, ("boot",)) if wanted.kernel else None
    initrd = inventory.image(wanted.initrd, ("boot",)) if wanted.initrd else None
    if kernel is None and (initrd is not None or wanted.append):
        raise VmInvalidError(
            f"cannot make {wanted.name}",
            why="an initrd or a kernel's command line means nothing without a kernel",
            remedy="name one with --kernel",
        )
    medium = inventory.image(wanted.iso, ("iso",)) if wanted.iso else None
    if medium is not None:
        disks.append(
            Disk(
                name="cdrom",
                pool=medium.pool,
                file=f"images/{medium.file}",
                format="raw",
                size_bytes=medium.size_bytes,
                kind="cdrom",
                image=medium.id,
                slot=CDROM_UNIT,
            )
        )
    if not disks and kernel is None:
        raise VmInvalidError(
            f"cannot make {wanted.name}",
            why="it has nothing to start from",
            remedy="name an image with --image (`novacron image list`), a medium with --iso, or a "
            "kernel with --kernel",
        )
    if image is not None or kernel is not None or wanted.ssh_keys or wanted.user_data:
        disks.append(_seed(wanted.pool, id))
    return Vm(
        id=id,
        name=wanted.name,
        pool=wanted.pool,
        cpus=wanted.cpus,
        memory_bytes=wanted.memory_bytes // MIB * MIB,
        machine_type=machine_type,
        cpu_model=wanted.cpu_model or CPU_MODEL,
        firmware=wanted.firmware,
        kernel=kernel.id if kernel else None,
        initrd=initrd.id if initrd else None,
        append=wanted.append or ("console=ttyS0" if kernel else ""),
        display=wanted.display or ("vnc" if medium else "none"),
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
        restart=wanted.restart,
        autostart=wanted.autostart,
        after=tuple(inventory.machine(name).name for name in wanted.after),
        ready=wanted.ready,
        near=wanted.near,
        away_from=wanted.away_from,
        where=wanted.where,
        network_bps=wanted.network_bps,
        on_node_loss=wanted.on_node_loss,
        replicate_seconds=wanted.replicate_seconds,
        on_host_shutdown=wanted.on_host_shutdown,
    )


def new_mac() -> str:
    """A random address in QEMU's own range: two machines of a cluster meet once in thousands of years."""
    return "52:54:00:" + ":".join(f"{byte:02x}" for byte in secrets.token_bytes(3))


def free_slot(machine: Vm) -> int:
    """Raises VmConflictError: it has as many disks as fit."""
    taken = {disk.slot for disk in machine.disks}
    for slot in range(FIRST_DISK_SLOT, LAST_DISK_SLOT + 1):
        if slot not in taken:
            return slot
    raise VmConflictError(
        f"{machine.name} takes no more disks",
        why=f"it has {LAST_DISK_SLOT - FIRST_DISK_SLOT + 1}",
        remedy="enlarge one with `novacron vm disk resize`",
    )


def _root(wanted: CreateVm, id: str, image: Image | None) -> Disk:
    size = wanted.disk_bytes or (image.size_bytes if image else 0)
    if image is not None and size < image.size_bytes:
        raise VmInvalidError(
            f"cannot make a disk of {readable(size)} for {wanted.name}",
            why=f"the image {image.name} holds one of {readable(image.size_bytes)}",
            remedy=f"give --disk {readable(image.size_bytes).replace(' ', '')} or more, or leave it out",
        )
    return Disk(
        name="root",
        pool=wanted.pool,
        file=f"machines/{id}/root.qcow2",
        size_bytes=size,
        image=image.id if image else None,
        slot=FIRST_DISK_SLOT,
    )


def _seed(pool: str, id: str) -> Disk:
    return Disk(
        name="seed",
        pool=pool,
        file=f"machines/{id}/seed.iso",
        format="raw",
        size_bytes=0,
        kind="seed",
        slot=SEED_SLOT,
    )
