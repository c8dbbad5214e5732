"""Changes files on the raw disk of the Debian guest without booting or mounting it."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from guest.debian import PARTITION_START_SECTOR, SECTOR_BYTES
from tests.host.builds import run

_COLDPLUG = """\
[Unit]
Description=Finds only the disks, the NICs, the power button and the agent's port
DefaultDependencies=no
Wants=systemd-udevd.service
After=systemd-udevd-kernel.socket systemd-udevd-control.socket
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=udevadm trigger --action=add -s block -s net -s input -s virtio-ports
"""
_QUICK_BOOT = {
    "/etc/systemd/system/systemd-udev-trigger.service": _COLDPLUG,
    # Under emulation, cloud-init would take most of each boot.
    "/etc/cloud/cloud-init.disabled": "",
}
_MASKED = (
    *("getty.target", "timers.target", "dev-hugepages.mount", "dev-mqueue.mount"),
    *("sys-kernel-debug.mount", "sys-kernel-tracing.mount", "modprobe@.service"),
    *("ssh.service", "e2scrub_reap.service", "systemd-sysctl.service"),
    *("systemd-journal-flush.service", "systemd-modules-load.service"),
)
"""No story needs these, and each takes seconds under emulation."""


def debugfs(file_system: str, *orders: str, write: bool = False) -> None:
    with tempfile.NamedTemporaryFile("w") as script:
        script.write("".join(f"{order}\n" for order in orders))
        script.flush()
        said = run("debugfs", *(["-w"] if write else []), "-f", script.name, file_system)
    # Its exit status is 0 whatever has failed.
    assert not re.search(r"(?m)^(?!debugfs[: ]|Allocated inode|$)", said), said


def partition(disk: Path) -> str:
    return f"{disk}?offset={PARTITION_START_SECTOR * SECTOR_BYTES}"


def copy_with_files(
    debian: Path, disk: Path, files: Mapping[str, str], masked: Iterable[str] = ()
) -> None:
    """Write a raw copy of the image that boots quickly, with new *files* and *masked* units."""
    run("qemu-img", "convert", "-O", "raw", debian, disk)
    orders = ["rm /etc/fstab"] if "/etc/fstab" in files else []
    with tempfile.TemporaryDirectory() as directory:
        for number, (path, text) in enumerate({**_QUICK_BOOT, **files}.items()):
            (local := Path(directory, str(number))).write_text(text)
            orders.append(f"write {local} {path}")
        orders.append("cd /etc/systemd/system")
        orders += [f"symlink {unit} /dev/null" for unit in (*_MASKED, *masked)]
        debugfs(partition(disk), *orders, write=True)
