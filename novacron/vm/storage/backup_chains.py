"""Disks that QEMU reads from a backup, through a socket in the VM's run directory. Pure."""

from __future__ import annotations

from typing import Any, Final

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import BackupChain, Disk, Hardware, Vm

RESTORE_SOCKET, ATTACH_SOCKET = "backup-restore", "backup-attach"
UNCOPIED: Final = "../../unfinished-live-restore"
"""The backing file that a disk names until its copy has ended, when QEMU removes the name.

There is no such file, so no program can mistake the missing blocks for zeros.
"""
RECONNECT_SECONDS: Final = 20
"""How long a read waits for the server, as during a restart of the node, before it fails."""


def blockdev(chain: BackupChain, socket: str) -> dict[str, Any]:
    """Return the options of a chain's top node. QEMU follows no name in the backup's files."""
    server = {"driver": "nbd", "server": {"type": "unix", "path": socket}}
    node: dict[str, Any] = {}
    for name in sorted(chain.files):
        file = server | {"export": name, "reconnect-delay": RECONNECT_SECONDS}
        node = {"driver": "qcow2", "file": file, "backing": node or None}
    return node | {"read-only": True}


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
