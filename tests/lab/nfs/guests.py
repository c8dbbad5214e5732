"""Guests that write all the time (tests/trials/ledger.s), and what the server has of their disks."""

from __future__ import annotations

import shutil
import struct
from typing import Any

from bench.lab.netns import run
from tests.lab.cluster.consoles import Consoles
from tests.lab.nfs.hosts import LOCKED, NFS3, TRAY, UNFENCED, Host, Hosts, wait_until
from tests.lab.nfs.server import EXPORTS
from tests.trials.counters import build_image

SECTOR_BYTES = 512
_FENCES = {LOCKED: "locks", UNFENCED: "none", NFS3: "watchdog"}


def add_pool(hosts: Hosts, pool: str) -> None:
    """With the guest's image in it, under the same name."""
    added = hosts.c.novacron(f"pool add {pool} --shared /mnt/{pool}")
    # On NFS 3, the lockd of some kernels hides read locks from a query. The watchdog needs none.
    assert pool == NFS3 or [one["result"] for one in added["locks"]] == ["passed"] * 3, added
    image = build_image(hosts.tray, "ledger")
    hosts.c.novacron(f"image import {image} --kind disk --name {pool} --pool {pool}")


class Guest:
    def __init__(self, hosts: Hosts, name: str, pool: str, host: Host, options: str) -> None:
        """Create the VM on *host*, from the image that is named after its *pool*."""
        self._hosts, self.name, self._pool = hosts, name, pool
        self.fence = _FENCES[pool]
        self.host = host
        """Where the guest was last seen to write."""
        sizes = "--memory 32M --disk 8M"
        host.novacron(
            f"vm create {name} --image {pool} --pool {pool} {sizes} --on {host.name} {options}"
        )
        self.id: str = self.shown(host)["id"]
        self._consoles = Consoles(hosts.root / f"consoles-{self.id}")
        self._reported: set[int] = set()

    def close(self) -> None:
        self._consoles.close()

    def shown(self, host: Host) -> Any:
        return host.ask(f"vm show {self.name}")

    def latest(self, *hosts: Host) -> tuple[int, str]:
        """The last confirmed number and its node, after a look at the consoles on *hosts*.

        Fails if a number was said twice: two copies have written, or a confirmed write was lost.
        """
        self._consoles.fetch(*hosts)
        assert not self._consoles.has_said(self.id, rb"\?[0-7]{10}"), (
            f"{self.name} has got an I/O error"
        )
        return self._consoles.latest().get(self.id, (0, ""))

    def writer_among(self, *hosts: Host) -> Host | None:
        _, node = self.latest(*hosts)
        return next((host for host in hosts if host.name == node), None)

    def wait_writing(self, *hosts: Host) -> Host:
        """Wait until the guest confirms new numbers on one of *hosts*."""
        wait_until(lambda: self.writer_among(*hosts), f"{self.name} to start writing")
        goal = self.latest()[0] + 2
        wait_until(lambda: self.latest(*hosts)[0] >= goal, f"{self.name} to write on")
        [self.host] = [host for host in hosts if host.name == self.latest()[1]]
        return self.host

    def migrate(self, destination: Host) -> None:
        source = self.host
        self.latest(source)  # The console goes with the VM.
        source.novacron(f"vm migrate {self.name} --to {destination.name}")
        self.latest(source)
        self.wait_writing(destination)

    def wait_protected(self) -> None:
        def is_protected() -> bool:
            shown = self.shown(self.host)
            return not shown["exposed"] and shown.get("fence") == self.fence

        wait_until(is_protected, f"{self.name} to be protected, with the fence {self.fence}")

    def file(self) -> tuple[int, str]:
        """The inode on the server and the path in the pool of the file that was written last."""
        inode, path = self._hosts.c.shell(
            f"cd {EXPORTS}/{self._pool}; ls -it machines/{self.id}/root_*.qcow2"
        ).split()[:2]
        return int(inode), path

    def lock_holders(self) -> set[str]:
        return self._hosts.server.lock_holders(self.file()[0])

    def _stored(self) -> bytes:
        """The guest's disk as the server has it, read past NFS."""
        copy, raw = self._hosts.tray / "pool", self._hosts.tray / "disk.raw"
        shutil.rmtree(copy, ignore_errors=True)
        copy.mkdir()
        _, path = self.file()
        self._hosts.c.shell(
            f"cd {EXPORTS}/{self._pool}; cp -r --parents images machines/{self.id} {TRAY}/pool"
        )
        # The exit status 3 is for leaked clusters, which a killed QEMU may leave.
        run(["sh", "-c", 'qemu-img check -f qcow2 "$0" || [ $? = 3 ]', str(copy / path)])
        run(["qemu-img", "convert", "-f", "qcow2", "-O", "raw", str(copy / path), str(raw)])
        return raw.read_bytes()

    def damage(self) -> dict[int, str]:
        """The confirmed numbers that the disk has "lost" or "replaced", each only once."""
        self.latest(*(host for host in self._hosts.all if host.has_power))
        confirmed, disk = self._consoles.stamps(self.id), self._stored()
        assert confirmed
        found = {}
        for number in set(range(1, max(confirmed) + 1)) - self._reported:
            stored, stamp = struct.unpack_from("<II", disk, number * SECTOR_BYTES)
            if stored != number:
                found[number] = "lost"
            # A guest that is killed may have written a number without saying it.
            elif stamp != confirmed.get(number, stamp):
                found[number] = "replaced"
        self._reported |= set(found)
        return found
