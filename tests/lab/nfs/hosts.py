"""Three installed hosts that mount the exports of node-c's kernel, and survive a power cut.

The faults hit node-a and node-b. Each host reaches the other nodes on the LAN and the server on a
second network, so the test can cut either or both.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import TypeVar

from bench.lab.netns import Namespace, run
from tests import waiting
from tests.lab.cluster import nodes
from tests.lab.cluster.kernels import LAN, shared_folder
from tests.lab.cluster.nodes import DATA, Cluster, InstalledHost, open_cluster, side_by_side
from tests.lab.guest.nfs import MOUNT_OPTIONS, TYPE
from tests.lab.machine.command import Laboratory
from tests.lab.nfs.server import DISK, EXPORTS, LONG_LEASE_SECONDS, SHARE, Server

LOCKED, UNFENCED, NFS3 = "team", "unfenced", "three"
"""The pools. The second is mounted with NFS 4.0, whose locks the nodes do not count as a fence."""
TRAY = "/run/tray"
"""Where node-c sees :attr:`Hosts.tray`."""
_KEPT = DATA, f"{DATA}-network", "/var/lib/nfs", "/var/log/journal"
_WATCHDOG = "NOVACRON_VM__WATCHDOG"
_NODE = "$(systemctl show -P MainPID novacron)"
_T = TypeVar("_T")


def wait_until(condition: Callable[[], _T], what: str) -> _T:
    """Polls about once in a second of the hosts, which is the precision of the printed times."""
    return waiting.wait_until(condition, what, within=nodes.WAIT_SECONDS, every=3)


class Host(InstalledHost):
    def __init__(self, switches: Namespace, root: Path, name: str, number: int) -> None:
        super().__init__(switches, root, name, number)
        self.disk = root / f"{name}.disk"

    def set_up(self, others: list[Host]) -> None:
        """Do what a host's own boot would: mount its disk, and load its drivers."""
        names = "".join(f"{host.address(SHARE)} {host.name}\\n" for host in others)
        self.shell(f"""
            modprobe -a virtio_blk crc32c_generic ext4 nfsv3 nfsv4 i6300esb
            mount -t debugfs debugfs /sys/kernel/debug
            mount -m -t ext4 /dev/vda {DISK}
            for folder in {" ".join(_KEPT)}; do
              mkdir -p {DISK}$folder; mount -m --bind {DISK}$folder $folder
            done
            journalctl --flush
            install -d -o statd /var/lib/nfs /var/lib/nfs/sm /var/lib/nfs/sm.bak
            : >/etc/nfs.conf
            printf '{names}' >>/etc/hosts
        """)

    def mount(self, server: Server) -> None:
        mount = f"mount -m -o {MOUNT_OPTIONS}"
        self.shell(f"""
            systemctl start rpc-statd
            {mount} -t {TYPE} {server.address}:/{LOCKED} /mnt/{LOCKED}
            {mount},vers=4.0 -t nfs {server.address}:/{UNFENCED} /mnt/{UNFENCED}
            {mount},vers=3 -t nfs {server.address}:{EXPORTS}/{NFS3} /mnt/{NFS3}
            for pool in {LOCKED} {UNFENCED} {NFS3}; do mountpoint /mnt/$pool; done
        """)

    def writes_in_flight(self) -> int:
        """The NFS writes that the kernel still has to send or repeat, also for dead processes."""
        return self.shell("cat /sys/kernel/debug/sunrpc/rpc_clnt/[0-9]*/tasks").count(" WRITE ")

    def qemus(self, id: str) -> list[str]:
        """The process ids of a VM's QEMUs."""
        lines = self.attempt("ps -ww -o pid,args -C qemu-system-x86_64")[1].splitlines()
        return [line.split()[0] for line in lines if id in line]

    def slow_down_watchdog(self, factor: float) -> None:
        script = "/opt/checkout/tests/lab/nfs/slow_watchdog.py"
        self.shell(f"""
            systemd-run --unit slow-watchdog python3 -IS {script} {factor}
            sleep 2; systemctl is-active slow-watchdog
        """)

    def is_watchdog_armed(self) -> bool:
        return self.shell("cat /sys/class/watchdog/watchdog0/state") == "active\n"

    def hang_node(self) -> None:
        """The launcher runs on. Nor does systemd end the hang."""
        self.shell(f"systemctl service-watchdogs no; kill -STOP {_NODE}")

    def wake_node(self) -> None:
        """Also if it was stopped."""
        self.shell(f"node={_NODE}; [ $node = 0 ] || kill -CONT $node; systemctl start novacron")


class Hosts(Cluster[Host]):
    def __init__(self, switches: Namespace, root: Path) -> None:
        super().__init__(switches, root, Host)
        self.server = Server(self.c)
        self.tray = root / "tray"
        """A folder through which the test and node-c hand each other files."""
        self.tray.mkdir()
        for host in self.all:
            run(["mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", str(host.disk), "8G"])

    def hardware(self, host: Host) -> list[str]:
        disk = f"file={host.disk},format=raw,if=virtio,cache=unsafe"
        tray = shared_folder(self.tray) if host is self.c else []
        return ["-drive", disk, "-device", "i6300esb", *tray]

    def others(self, *hosts: Host) -> list[Host]:
        return [host for host in self.all if host not in hosts]

    def connect(self) -> None:
        side_by_side(*(partial(host.set_up, self.others(host)) for host in self.all))
        self.c.shell(f"mount -m -t 9p -o msize=512000,version=9p2000.L,trans=virtio share {TRAY}")
        self._clocks = time.monotonic(), self.seconds()
        self.server.start((LOCKED, UNFENCED, NFS3), self.all, LONG_LEASE_SECONDS)
        side_by_side(*(partial(host.mount, self.server) for host in self.all))

    def seconds(self) -> float:
        """The time on the hosts' slow clock."""
        return float(self.c.shell("read up idle </proc/uptime; echo $up"))

    def _slowness(self) -> float:
        """The real seconds in one of the hosts."""
        real, slow = self._clocks
        return (time.monotonic() - real) / (self.seconds() - slow)

    def let_pass(self, seconds: float) -> None:
        goal = self.seconds() + seconds
        wait_until(lambda: self.seconds() >= goal, f"{seconds} s of the hosts to pass")

    def turn_on_watchdog(self, host: Host) -> None:
        host.settings[_WATCHDOG] = "/dev/watchdog"
        host.slow_down_watchdog(self._slowness())
        host.configure_node(*self.others(host))
        host.shell("systemctl restart novacron")
        self.wait_for_voters()

    def use_lease(self, seconds: int) -> None:
        if self.server.lease_seconds != seconds:
            self.server.restart(seconds)
        wait_until(lambda: not self.server.is_in_grace(), "the server's grace period to end")

    def start_kernel(self, host: Host) -> None:
        """Boot a host that is off. It neither mounts the pools nor starts its node yet."""
        host.power_on()
        wait_until(host.is_up, f"{host.name} to boot")
        # Its hardware clock has this machine's time, which the slow clocks have fallen behind.
        host.shell(f"date -s @{self.c.shell('date +%s.%N')}")
        host.set_up(self.others(host))

    def _start_services(self, host: Host) -> None:
        host.mount(self.server)
        if _WATCHDOG in host.settings:
            host.slow_down_watchdog(self._slowness())
        host.configure_node(*self.others(host))
        host.start_node()

    def repair(self) -> None:
        """End every fault, and wait for the cluster."""
        for host in self.a, self.b:
            host.plug(LAN, SHARE)
            if not host.has_power:
                self.start_kernel(host)
            if host.attempt("test -e /etc/novacron/environment")[0]:
                self._start_services(host)
            host.wake_node()
        self.wait_for_voters()


def open_hosts(laboratory: Laboratory) -> AbstractContextManager[Hosts]:
    return open_cluster(laboratory, "nfs", Hosts)
