"""Three nodes whose pools are real mounts, and guests (journal.s) that write to them all the time.

As on an installed host, the node and QEMU are two users of one group, neither of them root. Each
host has a /mnt of its own, so the same path can be another mount on each.
"""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from bench.lab.netns import Lab, run
from bench.network.cluster import API_PORT, Cluster, Host, wait_until
from novacron.vm.qemu.launcher import PROGRAM
from tests.integration.commands import run_here
from tests.trials.counters import Counters, build_image

NODE_USER = pwd.getpwnam("daemon")
"""The launcher admits a user by name, and every Debian has this one."""
QEMU_UID = 941
STRIDE_BYTES = 33 * 512


@contextlib.contextmanager
def mounted(source: Path | str, target: Path, *options: str) -> Iterator[Path]:
    target.mkdir(parents=True, exist_ok=True)
    run(["mount", *options, str(source), str(target)])
    try:
        yield target
    finally:
        run(["umount", "--lazy", str(target)])


@contextlib.contextmanager
def disk(target: Path, file_system: str, sector_bytes: int) -> Iterator[Path]:
    """A new file system of the node's user on a loop device, mounted at *target*."""
    with tempfile.NamedTemporaryFile(prefix="novacron-disk-") as file:
        file.truncate(2 * 1024**3)
        device = run(["losetup", "--find", "--show", f"--sector-size={sector_bytes}", file.name])
        try:
            run([f"mkfs.{file_system}", "-q", device.strip()])
            with mounted(device.strip(), target, "-t", file_system):
                os.chown(target, NODE_USER.pw_uid, NODE_USER.pw_gid)
                yield target
        finally:
            run(["losetup", "--detach", device.strip()])  # It lasts until its last user has gone.


class Hosts:
    """Mount each host's storage below :meth:`mounts_of`, then call :meth:`start`."""

    def __init__(self, lab: Lab, root: Path, settings: Mapping[str, str]) -> None:
        own = {"vm.accelerator": "tcg", "vm.pools": "{}", "vm.shared_pools": "[]", **settings}
        self.root = root
        self.cluster = Cluster(lab, root, own, record=False)
        self.all = self.cluster.hosts
        consoles = root / "consoles"
        consoles.mkdir()
        for host in self.all:
            (consoles / host.name).symlink_to(host.data)
        self.counters = Counters(consoles)
        self._ids: dict[str, str] = {}

    def mounts_of(self, host: Host) -> Path:
        """The directory that *host* sees as /mnt."""
        return self.root / "mounts" / host.name

    def _as_user(self, host: Host, uid: int, umask: str) -> list[str]:
        # `ip netns exec` has made a mount namespace.
        script = f'mount --rbind "$0" /mnt && umask {umask} && exec "$@"'
        ids = f"--reuid={uid}", f"--regid={NODE_USER.pw_gid}", "--clear-groups"
        return ["sh", "-c", script, str(self.mounts_of(host)), "setpriv", *ids]

    def _boot(self, host: Host) -> None:
        socket = host.data.with_name("launcher") / "socket"
        socket.parent.mkdir()
        run(["chown", "-R", f"{NODE_USER.pw_uid}:{NODE_USER.pw_gid}", str(host.data.parent)])
        os.chown(socket.parent, QEMU_UID, -1)
        launcher = str(PROGRAM), "supervise", "--allow", NODE_USER.pw_name, str(socket)
        host.namespace.spawn([*self._as_user(host, QEMU_UID, "007"), *launcher], cwd="/")
        wait_until(socket.exists, "the launcher")
        host.options += ["--set", f"vm.launcher={socket}"]
        host.wrapper = self._as_user(host, NODE_USER.pw_uid, "077")
        host.start()

    def start(self) -> None:
        """Form the cluster, add /mnt/team as its shared pool, and put the guest's image there."""
        first, *others = self.all
        self._boot(first)
        image = build_image(self.root, "journal")
        first.wait_ready()
        for host in others:
            token = self.novacron(first, "token create --role node")["token"]
            self.novacron(host, f"join {first.address}:{API_PORT} --token {token}")
            self._boot(host)
        for host in others:
            host.wait_ready()
        self.cluster.wait_for_voters()
        added = self.novacron(first, "pool add team --shared /mnt/team")
        assert not added["warnings"], "a lock on one host stops the others"
        self.novacron(first, f"image import {image} --kind disk --name journal --pool team")

    def novacron(self, host: Host, line: str) -> Any:
        started = time.monotonic()
        with host.namespace.entered():
            done = run_here(*line.split(), "--json", *host.options)
        print(f"{time.monotonic() - started:4.0f} s {host.name}: {line[:70]}")
        assert done.status == 0, f"{line}\n{done.out}{done.err}"
        return json.loads(done.out)

    def create(self, host: Host, vm: str, options: str) -> None:
        sizes = "--memory 64M --disk 256M"
        self.novacron(host, f"vm create {vm} --image journal {sizes} --on {host.name} {options}")
        self._ids[vm] = host.request(f"vms/{vm}")["id"]

    def latest(self, vm: str) -> tuple[int, str]:
        """The guest's last confirmed number, and its node. Fails if a number was said twice."""
        return self.counters.latest().get(self._ids[vm], (0, ""))

    def wait_writing(self, vm: str, *hosts: Host) -> Host:
        """Wait until the guest has filled new clusters of its disk on one of *hosts*."""

        def place() -> str:
            name = self.latest(vm)[1]
            return name if name in [host.name for host in hosts] else ""

        host = self.cluster.host(wait_until(place, f"{vm} to write", 0.5))
        goal = self.latest(vm)[0] + 5
        wait_until(lambda: self.latest(vm)[0] >= goal, f"{vm} to write on", 0.5)
        print(f"       {vm} has written {goal} on {host.name}")
        return host

    def migrate(self, vm: str, source: Host, destination: Host) -> None:
        self.novacron(source, f"vm migrate {vm} --to {destination.name}")
        self.wait_writing(vm, destination)

    def wait_protected(self, host: Host, vm: str) -> None:
        wait_until(lambda: not host.request(f"vms/{vm}")["exposed"], f"{vm} to be protected", 0.5)

    def cut_power(self, host: Host) -> None:
        """Its cable goes first, so that a file server hears nothing of the end of its processes."""
        host.namespace.configure("link set eth0 down")
        host.kill("")

    def written_file(self, vm: str, pool: Path) -> Path:
        """The file that the guest wrote to last, relative to *pool*."""
        files = pool.glob(f"machines/{self._ids[vm]}/root_*.qcow2")
        return max(files, key=os.path.getmtime).relative_to(pool)

    def assert_nothing_lost(self, host: Host, vm: str, pool: Path) -> None:
        """Stop the VM, and find each confirmed number on its disk. *pool* is the storage itself."""
        self.novacron(host, f"vm stop {vm} --force")
        last, _ = self.latest(vm)
        file, raw = str(pool / self.written_file(vm, pool)), self.root / f"{vm}.raw"
        # The exit status 3 is for leaked clusters, which a power cut may leave.
        run(["sh", "-c", 'qemu-img check -U "$0" || [ $? = 3 ]', file])
        run(["qemu-img", "convert", "-U", "-O", "raw", file, str(raw)])
        with raw.open("rb") as content:
            missing = [
                number
                for number in range(1, last + 1)
                if os.pread(content.fileno(), 4, number * STRIDE_BYTES)
                != number.to_bytes(4, "little")
            ]
        assert last > 0
        assert missing == []
        print(f"       the disk of {vm} has all {last} numbers")


@contextlib.contextmanager
def open_hosts(settings: Mapping[str, str]) -> Iterator[Hosts]:
    with tempfile.TemporaryDirectory(prefix="novacron-") as directory, Lab() as lab:
        Path(directory).chmod(0o755)
        hosts = Hosts(lab, Path(directory), settings)
        try:
            yield hosts
        finally:
            print(hosts.cluster.logs(40))
            hosts.counters.close()
