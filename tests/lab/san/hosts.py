"""Three installed hosts: node-a and node-b reach a LUN on two paths each, and node-c does not.

The kernel of node-c also plays the array. Its LUN is a file of this machine, so the test reads what
has arrived without asking any host.
"""

from __future__ import annotations

import json
import re
import shlex
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from bench.lab.netns import Namespace
from novacron.units import GIB
from tests.host.manual import CHECKOUT
from tests.lab.cluster.kernels import FABRICS, Kernel, shared_folder
from tests.lab.cluster.nodes import (
    DATA,
    Cluster,
    InstalledHost,
    open_cluster,
    side_by_side,
    wait_until,
)
from tests.lab.machine.command import Laboratory
from tests.lab.san import target
from tests.lab.san.target import Target, initiator_name

LUN_BYTES = 2 * GIB
DEVICE = "/dev/mapper/mpatha"
GUIDE = (CHECKOUT / "docs/guide/san.md").read_text()
[_MULTIPATH] = re.findall(r"(?s)# /etc/multipath.conf\n(.*?)```", GUIDE)
_SAN_CHECKS = ("lvm-service", "paths san", "lun san", "metadata san", "reservations san")


class Host(InstalledHost):
    def connect(self, array: Kernel) -> None:
        """Log in on both fabrics, as an operator would, and wait for the multipath device."""
        self.shell(f"""
            echo InitiatorName={initiator_name(self.name)} >/etc/iscsi/initiatorname.iscsi
            touch /etc/iscsi/iscsid.conf
            echo {shlex.quote(_MULTIPATH)} >/etc/multipath.conf
            modprobe -a crc32c_generic iscsi_tcp sd_mod sg scsi_dh_alua dm_multipath dm_service_time
            systemctl start iscsid multipathd
        """)
        for fabric in FABRICS:
            self.iscsiadm(array.address(fabric), "-o new", "--login")
        self.wait_paths(2)

    def iscsiadm(self, portal: str, *actions: str) -> None:
        node = f"iscsiadm -m node -T {target.NAME} -p {portal}"
        self.shell("\n".join(f"{node} {action}" for action in actions))

    def wait_paths(self, count: int) -> None:
        """Until the multipath device has that many working paths."""
        status = f"dmsetup status {DEVICE}"
        wait_until(
            lambda: len(re.findall(r"\d:\d+ A ", self.attempt(status)[1])) == count,
            f"{count} paths on {self.name}",
        )

    def findings(self) -> dict[str, Any]:
        """What the doctor says about the SAN. Its other checks judge the emulated host."""
        done = self.command("doctor --timeout 2m --json")
        assert done.stdout, done.stderr
        found = {one["check"]: one for one in json.loads(done.stdout)["findings"]}
        return {check: found[check] for check in _SAN_CHECKS}

    def assert_doctor_approves(self) -> None:
        assert [one for one in self.findings().values() if one["status"] != "ok"] == []

    def reinstall_node(self) -> None:
        """Start a node that is a cluster of its own. Only the test's copies of consoles stay."""
        self.shell(f"""
            systemctl stop novacron novacron-lvm
            find {DATA} /var/lib/novacron-lvm -mindepth 1 -maxdepth 1 ! -name kept -exec rm -r {{}} +
        """)
        self.configure_node()
        self.start_node()

    def mappings(self) -> set[str]:
        """The names of the logical volumes that the LVM service has mapped."""
        return set(re.findall(r"(?m)^novacron-\S+-(\w+)\s", self.shell("dmsetup ls")))


class Hosts(Cluster[Host]):
    def __init__(self, switches: Namespace, root: Path) -> None:
        super().__init__(switches, root, Host)
        self.lun = root / "array/lun"
        self.lun.parent.mkdir()
        self.array = Target(self.c.shell, "/mnt/lun")

    def hardware(self, host: Host) -> list[str]:
        return shared_folder(self.lun.parent) if host is self.c else []

    def connect(self) -> None:
        self.c.shell("mount -t 9p -o msize=512000,version=9p2000.L,trans=virtio share /mnt")
        portals = [[self.c.address(fabric)] for fabric in FABRICS]
        self.array.start(LUN_BYTES, [self.a.name, self.b.name], portals)
        side_by_side(lambda: self.a.connect(self.c), lambda: self.b.connect(self.c))


def open_hosts(laboratory: Laboratory) -> AbstractContextManager[Hosts]:
    return open_cluster(laboratory, "san", Hosts)
