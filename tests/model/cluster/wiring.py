"""A site whose hosts also have a link for guests, and perhaps a second network, and what can befall those."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import product
from pathlib import Path
from select import select

import psutil

from bench.lab.netns import Lab, run
from tests.model.cluster.site import ANSWER_SECONDS, WholeSite
from tests.trials.site import Host

FIRST, SECOND = NETWORKS = "first", "second"
SECOND_NETWORK = "10.88.0.0/16"
BRIDGE, LAN_SUBNET, LAN_ROUTER = "br0", "10.30.0.0/24", "10.30.0.1"

Ways = Iterable[tuple[Host, Host]]


class WiredSite(WholeSite):
    """Each host has a bridge with an uplink to the guests' switch, where the clients are too."""

    def __init__(self, stack: ExitStack, count: int, **settings: str) -> None:
        self._lab = stack.enter_context(Lab())
        super().__init__(stack, count, lab=self._lab, **settings)
        self._switch = self._lab.namespace("lan")
        self._switch.configure(
            "link add switch up type bridge", f"address add {LAN_ROUTER}/24 dev switch"
        )
        for host in self.hosts:
            cable = f"type veth peer name uplink netns {host.namespace.name}"
            self._switch.configure(f"link add {host.name} up master switch {cable}")
            host.namespace.configure(
                f"link add {BRIDGE} up type bridge", f"link set uplink up master {BRIDGE}"
            )

    @contextmanager
    def guests_link_lost(self, hosts: Collection[Host]) -> Iterator[None]:
        """The uplinks of their bridges lose the carrier."""
        self._switch.configure(*(f"link set {host.name} down" for host in hosts))
        yield
        self._switch.configure(*(f"link set {host.name} up" for host in hosts))

    def answer_on_lan(self, address: str) -> int | None:
        """The identity of the guest that answers a client on the guests' switch."""
        with self._switch.entered():
            client = socket.socket(type=socket.SOCK_DGRAM)
        with client:
            client.sendto(bytes(32), (address, 7))
            if not select([client], [], [], ANSWER_SECONDS)[0]:
                return None
            return struct.unpack_from("<II", client.recv(32))[1]

    @contextmanager
    def storage_lost(self, hosts: Collection[Host]) -> Iterator[None]:
        """As on NFS without its server: the pool's paths hang, and so do the QEMUs that use it."""
        with ExitStack() as stack:
            for host in hosts:
                pids = [*map(int, run(["ip", "netns", "pids", host.namespace.name]).split())]
                for pid in pids:
                    _stop_if_qemu_uses(pid, self._pool, stack)
                for namespace in _mount_namespaces(pids, stack):
                    stack.enter_context(_hanging(namespace, self._pool))
            yield


class TwoNetworkSite(WiredSite):
    """A second router joins the hosts' second addresses. Nothing passes from one network to the other."""

    def __init__(self, stack: ExitStack, count: int, **settings: str) -> None:
        super().__init__(stack, count, **settings)
        self._second_router = router = self._lab.namespace("second")
        for one in self.router, router:
            one.sysctl({"net.ipv4.ip_forward": 1, "net.ipv4.conf.all.rp_filter": 1})
        for host in self.hosts:
            gateway = f"10.88.{host.number}.1"
            router.configure(
                f"link add {host.name} up type veth peer name second netns {host.namespace.name}",
                f"address add {gateway}/24 dev {host.name}",
            )
            host.namespace.configure(
                f"address add {second_address(host)}/24 dev second",
                "link set second up",
                f"route add {SECOND_NETWORK} via {gateway}",
            )

    @contextmanager
    def cut(self, ways: Ways) -> Iterator[None]:
        """On both networks."""
        ways = list(ways)
        with self.cut_on(FIRST, ways), self.cut_on(SECOND, ways):
            yield

    @contextmanager
    def cut_on(self, network: str, ways: Ways) -> Iterator[None]:
        """No link loses its carrier, and no packet is refused."""
        if network == FIRST:
            with super().cut(ways):
                yield
            return
        rules = [f"from {second_address(a)} to {second_address(b)} blackhole" for a, b in ways]
        self._second_router.configure(*(f"rule add {rule}" for rule in rules))
        yield
        self._second_router.configure(*(f"rule delete {rule}" for rule in rules))

    def ways_of(self, hosts: Collection[Host]) -> list[tuple[Host, Host]]:
        """All that begin or end at one of *hosts*."""
        pairs = product(self.hosts, repeat=2)
        return [(a, b) for a, b in pairs if a is not b and (a in hosts or b in hosts)]


def second_address(host: Host) -> str:
    return f"10.88.{host.number}.2"


def _stop_if_qemu_uses(pid: int, directory: Path, stack: ExitStack) -> None:
    """A mount does not cover open files. A QEMU that nobody kills writes on when *stack* closes."""

    def resume() -> None:
        with suppress(psutil.NoSuchProcess):
            process.resume()

    with suppress(psutil.NoSuchProcess):
        process = psutil.Process(pid)
        is_qemu = process.name().startswith("qemu-system")
        if is_qemu and any(directory in Path(one.path).parents for one in process.open_files()):
            process.suspend()
            stack.callback(resume)


def _mount_namespaces(pids: list[int], stack: ExitStack) -> list[str]:
    """Each start of a node makes one, which its launcher and QEMUs keep. They stay open in *stack*."""
    found = {os.stat("/proc/self/ns/mnt").st_ino: ""}
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            descriptor = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)
            stack.callback(os.close, descriptor)
            found.setdefault(os.fstat(descriptor).st_ino, f"/proc/{os.getpid()}/fd/{descriptor}")
    return [path for path in found.values() if path]


@contextmanager
def _hanging(namespace: str, directory: Path) -> Iterator[None]:
    """Cover *directory* with a FUSE file system whose server never responds."""
    enter, plainly = ("nsenter", f"--mount={namespace}"), ("--internal-only", "--no-canonicalize")
    with open("/dev/fuse", "r+b", buffering=0) as server:
        options = f"fd={server.fileno()},rootmode=40000,user_id=0,group_id=0,allow_other"
        mount = [*enter, "mount", *plainly, "-t", "fuse", "-o", options, "silent", directory]
        subprocess.run(mount, pass_fds=[server.fileno()], check=True)
        try:
            yield
        finally:
            run([*enter, "umount", *plainly, "--lazy", str(directory)])
