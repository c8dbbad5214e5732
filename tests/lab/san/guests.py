"""Guests that write all the time (tests/trials/journal.s), and what the array has of their disks."""

from __future__ import annotations

import json
import os
from pathlib import Path

from bench.lab.netns import run
from novacron.units import MIB
from tests.lab.cluster.consoles import Consoles
from tests.lab.cluster.nodes import wait_until
from tests.lab.san.hosts import DEVICE, Host, Hosts
from tests.trials.counters import build_image
from tests.trials.mounted_pools import STRIDE_BYTES

GUEST_GROUP = "of_the_guest"
DISK_BYTES = 128 * MIB
"""Room for 7,900 numbers, of which a guest writes at most one a second."""
_SEGMENTS = (
    f"lvs --readonly --foreign --devices {DEVICE} --reportformat json --units b --nosuffix "
    "--segments -o lv_name,lv_tags,seg_pe_ranges,vg_extent_size"
)
_FIRST_EXTENT = (
    f"pvs --readonly --foreign --devices {DEVICE} --noheadings --units b --nosuffix -o pe_start"
)


class Guests:
    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._consoles = Consoles(hosts.root / "consoles")
        self._ids: dict[str, str] = {}

    def close(self) -> None:
        self._consoles.close()

    def build_image(self) -> Path:
        """The boot sector is followed by a volume group, as on the disks of many real guests."""
        image = self._hosts.lun.with_name("journal.raw")
        image.write_bytes(bytes(4 * MIB))
        self._hosts.c.shell(f"""
            loop=$(losetup --find --show /mnt/{image.name})
            lvm="--devices $loop --driverloaded n"
            vgcreate $lvm --physicalextentsize 1M {GUEST_GROUP} $loop
            lvcreate $lvm --activate n --zero n --extents 1 {GUEST_GROUP}
            udevadm settle; vgchange --devices $loop --activate n
            losetup --detach $loop
        """)
        with image.open("r+b") as content:
            content.write(build_image(self._hosts.root, "journal").read_bytes()[:512])
        return image

    def create(self, host: Host, vm: str, options: str = "") -> None:
        sizes = f"--memory 64M --disk {DISK_BYTES // MIB}M"
        host.novacron(
            f"vm create {vm} --image journal --pool san {sizes} --on {host.name} {options}"
        )

    def id_of(self, vm: str) -> str:
        if vm not in self._ids:
            self._ids[vm] = self._hosts.a.ask(f"vm show {vm}")["id"]
        return self._ids[vm]

    def latest(self, vm: str, *hosts: Host) -> tuple[int, str]:
        """The guest's last confirmed number and its node, after a look at the consoles on *hosts*.

        Fails if a number was said twice: two copies have written, or a confirmed write was lost.
        """
        self._consoles.fetch(*hosts)
        return self._consoles.latest().get(self.id_of(vm), (0, ""))

    def wait_writing(self, vm: str, host: Host) -> None:
        """Wait until the guest has filled new clusters of its disk on *host*."""
        goal = self.latest(vm, self._hosts.a, self._hosts.b)[0] + 5

        def has_written() -> bool:
            number, node = self.latest(vm, host)
            return number >= goal and node == host.name

        wait_until(has_written, f"{vm} to write on {host.name}")
        print(f"       {vm} has written {self.latest(vm)[0]} on {host.name}")

    def volume(self, vm: str) -> tuple[str, list[range]]:
        """The logical volume of the VM's first disk, and its bytes on the LUN, as LVM reports them."""
        host = self._hosts.a
        first = int(host.shell(f"{_FIRST_EXTENT} 2>/dev/null"))
        [report] = json.loads(host.shell(f"{_SEGMENTS} 2>/dev/null"))["report"]
        rows = [row for row in report["seg"] if f"machines/{self.id_of(vm)}/root" in row["lv_tags"]]
        [name], places = {row["lv_name"] for row in rows}, []
        for row in rows:
            start, last = map(int, row["seg_pe_ranges"].rpartition(":")[2].split("-"))
            extent = int(row["vg_extent_size"])
            places.append(range(first + start * extent, first + (last + 1) * extent))
        return name, places

    def stored(self, places: list[range]) -> bytes:
        """What the array has at these *places*."""
        with self._hosts.lun.open("rb") as lun:
            return b"".join(os.pread(lun.fileno(), len(place), place.start) for place in places)

    def assert_nothing_lost(self, vm: str) -> None:
        """Find each confirmed number of a stopped VM on the array."""
        last, _ = self.latest(vm, self._hosts.a, self._hosts.b)
        file, raw = self._hosts.root / f"{vm}.qcow2", self._hosts.root / f"{vm}.raw"
        file.write_bytes(self.stored(self.volume(vm)[1]))
        # The exit status 3 is for leaked clusters, which a killed QEMU may leave.
        run(["sh", "-c", 'qemu-img check -f qcow2 "$0" || [ $? = 3 ]', str(file)])
        run(["qemu-img", "convert", "-f", "qcow2", "-O", "raw", str(file), str(raw)])
        disk = memoryview(raw.read_bytes())
        found = [disk[number * STRIDE_BYTES :][:4] for number in range(1, last + 1)]
        assert last > 0
        assert [n for n, got in enumerate(found, 1) if got != n.to_bytes(4, "little")] == []
        assert GUEST_GROUP.encode() in bytes(disk[:STRIDE_BYTES])
        print(f"       the array has all {last} numbers of {vm}")
