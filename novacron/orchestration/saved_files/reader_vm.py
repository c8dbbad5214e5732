"""The QEMU of a reader: without a network, confined like every VM's, and with no record.

It has no UUID, so nothing that looks for this host's VMs finds it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from novacron.orchestration.saved_files.origins import SavedDisk
from novacron.units import GIB, KIB, MIB
from novacron.vm.errors import VmNotFoundError
from novacron.vm.file_reader import guest_files
from novacron.vm.file_reader.overlays import create_overlay
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.packaged_guests import FILES
from novacron.vm.qemu import allowances, command_line, error_log, launch_attempts
from novacron.vm.qemu.launcher import Child, Launch

ID_PREFIX: Final = "reader-"
PORT: Final = "files"
MEMORY_BYTES: Final = guest_files.MEMORY_MIB * MIB
OVERLAYS_BYTES: Final = 2 * GIB
"""What the overlays of one reader may take together. Only the replay of journals writes to them."""
_CONSOLE_BYTES: Final = 64 * KIB


def overlay_bytes(disk_count: int) -> int:
    return OVERLAYS_BYTES // max(disk_count, 2) // MIB * MIB


def overlay_name(number: int) -> str:
    return f"overlay-{number}.qcow2"


def qemu_command(
    program: str, accelerator: str, guest: Path, disks: Sequence[SavedDisk]
) -> list[str]:
    """Return QEMU's argv. Sockets and overlays are in its working directory. Pure."""
    options = [
        ("name", "guest=novacron-file-reader"),
        ("machine", "pc,mem-merge=off,dump-guest-core=off"),
        ("accel", command_line.TCG_OPTIONS if accelerator == "tcg" else accelerator),
        ("cpu", command_line.CPU_MODEL),
        ("m", f"{guest_files.MEMORY_MIB}M"),
        ("sandbox", command_line.SANDBOX),
        ("display", "none"),
        ("kernel", str(guest / "kernel")),
        ("initrd", str(guest / "initrd")),
        ("append", guest_files.APPEND),
        # Not a file, which a guest could fill.
        ("chardev", f"ringbuf,id=console,size={_CONSOLE_BYTES}"),
        ("serial", "chardev:console"),
        ("chardev", f"socket,id={PORT},path={PORT},server=on,wait=off"),
        ("device", "virtio-serial-pci"),
        ("device", f"virtserialport,chardev={PORT},name={guest_files.PORT_NAME}"),
    ]
    for number, disk in enumerate(disks):
        file = {"driver": "file", "filename": overlay_name(number), "locking": "off"}
        overlay: dict[str, Any] = {
            "driver": "qcow2",
            "node-name": f"overlay-{number}",
            "cache": {"no-flush": True},
            # QEMU refuses to write beyond this size, and the guest gets an error.
            "file": {"driver": "raw", "size": overlay_bytes(len(disks)), "file": file},
            "backing": disk.blockdevs[-1]["node-name"],
        }
        nodes = (*disk.blockdevs, overlay)
        options += [("blockdev", command_line.encode_compact_json(node)) for node in nodes]
        serial = guest_files.disk_serial(number)
        errors = "werror=report,rerror=report"
        options.append(
            ("device", f"virtio-blk-pci,drive=overlay-{number},serial={serial},{errors}")
        )
    flags = ["-nodefaults", "-no-user-config", "-no-reboot"]
    return [program, *flags, *(word for name, value in options for word in (f"-{name}", value))]


async def start(hypervisor: Hypervisor, id: str, disks: Sequence[SavedDisk]) -> Child:
    """Start QEMU in the run directory of *id*, where the disks are being served. Raises VmError."""
    directory, guest = hypervisor.directory(id), Path(await guest_files.find_guest())
    qemu, accelerator = await hypervisor.capabilities()
    await hypervisor.launcher.ensure_confining()
    overlays = [directory / overlay_name(number) for number in range(len(disks))]
    for path, disk in zip(overlays, disks, strict=True):
        await create_overlay(path, disk.size_bytes, overlay_bytes(len(disks)))
    opened = [allowances.OpenDisk(one.size_bytes, 1, len(one.blockdevs)) for one in disks]
    launch = Launch(
        id=id,
        argv=tuple(qemu_command(qemu.path, accelerator.name, guest, disks)),
        directory=str(directory),
        log=str(directory / error_log.FILE_NAME),
        # The overlays come with the directory. The launcher's user cannot follow a path to them.
        read_only=tuple(str(guest / name) for name in FILES),
        memory_max=allowances.memory_limit_bytes(MEMORY_BYTES, 1, opened),
        cpu_max=allowances.cpu_limit(1),
        bound=True,
    )
    return await hypervisor.launcher.start(launch)


async def remove(hypervisor: Hypervisor, id: str) -> None:
    """Kill the reader's QEMU, if it runs, and delete its files. Raises VmError."""
    await launch_attempts.kill_and_wait(hypervisor.launcher, id)
    with contextlib.suppress(VmNotFoundError):
        await hypervisor.launcher.forget(id)
    await hypervisor.remove_directory(id)
