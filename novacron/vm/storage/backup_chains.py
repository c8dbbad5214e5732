"""Disks that QEMU reads from a backup, through a socket in the VM's run directory. Pure."""

from __future__ import annotations

from typing import Any, Final

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import BackupChain, Disk, Hardware, Vm

RESTORE_SOCKET, ATTACH_SOCKET = "backup-restore", "backup-attach"
ATTACHMENTS_DIRECTORY: Final = "vm/attached-backups"  # in the data directory
UNCOPIED: Final = "../../unfinished-live-restore"
"""The backing file that a disk names until its copy has ended, when QEMU removes the name.

There is no such file, so no program can mistake the missing blocks for zeros.
"""
RECONNECT_SECONDS: Final = 20
"""How long a read waits for the server, as during a restart of the node, before it fails."""


def blockdevs(chain: BackupChain, socket: str, top: str) -> list[dict[str, Any]]:
    """Return the options of a chain's nodes, from the base to *top*, with which all names begin.

    Only if a backing node is given by its name does QEMU ignore the file name in a header.
    """
    server = {"driver": "nbd", "server": {"type": "unix", "path": socket}}
    names = [*(f"{top}.{depth:03}" for depth in range(len(chain.files) - 1)), top]
    return [
        {
            "driver": "qcow2",
            "node-name": name,
            "read-only": True,
            "file": server | {"export": file, "reconnect-delay": RECONNECT_SECONDS},
            "backing": backing,
        }
        for file, name, backing in zip(sorted(chain.files), names, [None, *names[:-1]], strict=True)
    ]


def backing_node(disk: Disk) -> str:
    return f"restore-source-{disk.slot}"


def backing_blockdevs(disk: Disk) -> list[dict[str, Any]]:
    """Return the nodes that QEMU must open before a disk; none unless it is being restored."""
    chain = disk.restoring
    return [] if chain is None else blockdevs(chain, RESTORE_SOCKET, backing_node(disk))


def restoring_disks(hardware: Hardware) -> list[Disk]:
    return [disk for disk in hardware.disks if disk.restoring is not None]


def check_restored(vm: Vm, what: str) -> None:
    """Raise VmConflictError while a live restore has not copied all disks of *vm*."""
    for disk in vm.disks:
        if (chain := disk.restoring) is not None:
            raise VmConflictError(
                what,
                why=f"a live restore is still copying the disks of {vm.name} from backup "
                f"{chain.backup[:8]} in {chain.target}",
                remedy=f"wait until it has ended; `novacron vm show {vm.name}` shows its progress",
            )
