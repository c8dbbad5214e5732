"""Disks that QEMU reads from a backup, through a socket in the VM's run directory. Pure."""

from __future__ import annotations

from typing import Any, Final

from novacron.units import GIB, KIB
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
TABLE_BYTES: Final = 64 * KIB
"""An L2 table of a backup. QEMU would fetch those of a large disk in sixteen requests each."""
MAX_STREAMED_BYTES = 16 * GIB
"""Up to this size, ``block-stream`` passes over all holes of a disk in a fraction of a second."""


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
            "l2-cache-entry-size": TABLE_BYTES,
            "file": server | {"export": file, "reconnect-delay": RECONNECT_SECONDS},
            "backing": backing,
        }
        for file, name, backing in zip(sorted(chain.files), names, [None, *names[:-1]], strict=True)
    ]


def source_node(disk: Disk) -> str:
    """Return the top node of the chain from which a disk is being restored."""
    return f"restore-source-{disk.slot}"


def switch_node(disk: Disk) -> str:
    return f"restore-switch-{disk.slot}"


def empty_node(disk: Disk) -> str:
    return f"restore-empty-{disk.slot}"


def backing_node(disk: Disk) -> str:
    return switch_node(disk) if disk.size_bytes > MAX_STREAMED_BYTES else source_node(disk)


def switch_blockdev(disk: Disk, below: str) -> dict[str, Any]:
    """Return a node that only passes reads on, so that what is *below* a disk can be exchanged.

    Reopening the disk's own node would need all the options with which it was opened. This filter
    can be reopened, and does nothing while it is read-only.
    """
    name = switch_node(disk)
    return {"driver": "preallocate", "node-name": name, "read-only": True, "file": below}


def backing_blockdevs(disk: Disk) -> list[dict[str, Any]]:
    """Return the nodes that QEMU must open before a disk; none unless it is being restored."""
    if disk.restoring is None:
        return []
    source = source_node(disk)
    nodes = blockdevs(disk.restoring, RESTORE_SOCKET, source)
    return nodes if backing_node(disk) == source else [*nodes, switch_blockdev(disk, source)]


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
