"""Running Debian guests move in from libvirt, and from the stand-ins for Proxmox VE and ESXi.

The three move side by side, so that they share the cut links and the killed node. Each boots twice.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from bench.lab.netns import Lab
from bench.lab.source_host import GUEST, make_disk
from guest.debian import build_debian
from novacron.units import MIB
from tests.host import builds
from tests.host.guests import boot_id, in_guest
from tests.host.hosts import Host, Site, wait_for
from tests.host.matrix import shop
from tests.host.matrix.old_hosts import KINDS, OldHost, Original

pytestmark = pytest.mark.timeout(3600)

SLOW_COPY = "--limit 64K"
"""Debian's disk would take hours, so each copy lasts until its limit is removed."""
wait_for_guest = partial(wait_for, within=2400, every=4, up_to=8)

LAST_WORDS, LAST_WORDS_OFFSET = b"from the source!", 60 * MIB
READER = (
    (
        GUEST[:18]  # until the power button is pressed
        + bytes.fromhex(
            "31c0 8ed8 be007d b442 b280 cd13"
        )  # reads the sector of the packet at 0x7d00
        + bytes.fromhex("be0080 baf803 b91000 fc f36e")  # prints 16 bytes of it
        + GUEST[18:]  # powers off
    ).ljust(0x100, b"\0")
    + bytes.fromhex("1000 0100 0080 0000")
)
READER += (LAST_WORDS_OFFSET // 512).to_bytes(8, "little")


@dataclass
class Move:
    """A VM on its way, and what the story has seen of it so far."""

    node: Host
    old: OldHost
    name_there: str
    name: str
    mac: str
    smbios: uuid.UUID
    original: Original
    digests: list[str] = field(default_factory=list)
    files: dict[str, str] = field(default_factory=dict)
    boot_id: str = ""

    @classmethod
    def start(cls, node: Host, old: OldHost, name: str, disks: list[Path], mib: int) -> Move:
        mac, smbios = f"52:54:00:{os.urandom(3).hex(':')}", uuid.uuid4()
        original = old.start_new(name, disks, mib, mac, smbios)
        return cls(node, old, name, f"{name}-{old.kind}", mac, smbios, original)

    def import_live(self) -> None:
        self.node.novacron(
            f"vm import {self.old.name}:{self.name_there} --live --name {self.name} {SLOW_COPY} "
            f"--map-network {shlex.quote(self.old.network)}=lan --shutdown-timeout 8m"
        )

    def shown(self) -> dict[str, Any]:
        return self.node.json(f"vm show {self.name}")

    def ask(self, line: str) -> str:
        return in_guest(self.node, self.name, line)

    def ask_once_resumed(self, line: str) -> str:
        """A read that the node's death has stalled may pause the guest after the node is back."""

        def answers() -> list[str]:
            try:
                return [self.ask(line)]
            except AssertionError as error:
                if f"novacron: {self.name} is paused" not in str(error):
                    raise
                return []

        return wait_for_guest(answers, f"{self.name} to be resumed")[0]

    def disk_digests(self) -> list[str]:
        found = []
        for disk in self.original.disks:
            with disk.open("rb") as file:
                found.append(hashlib.file_digest(file, "sha256").hexdigest())
        return found

    def wait_for_progress(self) -> None:
        """Until the guest has written again, and the copy has come further."""

        def copied_bytes() -> int:
            return self.shown()["live_import"]["copied_bytes"]

        def records() -> int:
            count = "systemctl -q is-active writer && { cat /run/count || echo 0; }"
            return int(self.ask_once_resumed(count))

        def is_served() -> bool:
            shown = self.shown()
            return shown["state"] == "running" and not shown["live_import"]["problem"]

        wait_for_guest(is_served, f"{self.name} to have its source")
        for measure in (records, copied_bytes):
            before = measure()
            wait_for_guest(
                lambda measure=measure, before=before: measure() > before,
                f"more {measure.__name__} of {self.name}",
            )


def each(items: list[Any], step: Callable[[Any], Any]) -> list[Any]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(step, items))


@pytest.fixture(scope="module")
def node(site: Site) -> Host:
    host = site.add_host()
    host.show_boot_id_to_node()
    host.install()
    host.novacron("network create lan --subnet 10.30.0.0/24")
    return host


@pytest.fixture(scope="module")
def old_hosts(site: Site, node: Host) -> Iterator[list[OldHost]]:
    with Lab() as lab:
        found = [kind(site.directory, lab, node) for kind in KINDS]
        for old in found:
            old.add_to(node)
        yield found


@pytest.fixture(scope="module")
def moves(site: Site, node: Host, old_hosts: list[OldHost]) -> list[Move]:
    is_native = site.suite == builds.this_suite()
    debian = build_debian(print) if is_native else builds.debian_guest(site.suite)
    disks = shop.make_disks(debian, site.directory / "shop")
    found = [Move.start(node, old, "shop", disks, 384) for old in old_hosts]
    for move in found:
        wait_for_guest(
            lambda move=move: shop.READY in move.original.console.read_text(errors="replace"),
            f"the guest at {move.old.name}",
        )
    return found


def test_a_guest_reads_its_source_while_the_host_shuts_down(
    site: Site, node: Host, old_hosts: list[OldHost]
) -> None:
    """The node has stopped by then, so the link runs in the sandbox of another unit."""
    data = {MIB: os.urandom(LAST_WORDS_OFFSET - MIB) + LAST_WORDS}
    disk = make_disk(site.directory / "reader.raw", 64 * MIB, data=data, boot=READER)
    readers = [Move.start(node, old, "reader", [disk], 64) for old in old_hosts]
    each(readers, Move.import_live)
    for reader in readers:
        assert reader.shown()["live_import"]["percent"] < 90

    node.shut_down("reboot")
    last_words = node.consoles().count(LAST_WORDS.decode())
    node.boot()
    for reader in readers:
        node.novacron(f"vm import {reader.name} --cancel --yes")
    assert last_words == len(readers)


def test_running_guests_move_in_with_their_identity(moves: list[Move]) -> None:
    def move_in(move: Move) -> None:
        assert move.old.is_running(move.original)
        move.import_live()
        move.digests = move.disk_digests()
        assert not move.old.is_running(move.original)
        move.files = shop.checksums_on(move.original.disks)

        ready = f"sudo novacron vm exec {move.name} -- mountpoint {shop.FOLDERS[1]}"
        wait_for_guest(lambda: move.node.succeeds(ready), f"the guest of {move.name}")
        move.boot_id = boot_id(move.node, move.name)
        # The guest has written these files at the source, and not synced them.
        identities = move.ask(f"{shop.IDENTITY} /srv/*/identity").split()
        assert identities == [str(move.smbios), move.mac] * 3
        assert len(move.shown()["live_import"]["disks"]) == 2

    each(moves, move_in)


def test_they_write_during_the_copy(moves: list[Move]) -> None:
    def write(move: Move) -> None:
        move.ask("systemd-run --unit writer sh /root/writer")
        move.wait_for_progress()
        wait_for(lambda: move.shown()["live_import"]["written_bytes"], "the count of its writes")

    each(moves, write)


def test_they_survive_a_cut_link_and_the_originals_cannot_start(moves: list[Move]) -> None:
    def cut(move: Move) -> None:
        # It reads a piece every few seconds, so one of its reads finds the link cut.
        move.ask("systemd-run --unit reader sh /root/reader")
        move.old.host.link.cut()
        wait_for_guest(lambda: move.shown()["state"] == "paused", f"{move.name} to be paused")
        wait_for(lambda: move.shown()["live_import"]["problem"], "the reason to be shown")
        assert not move.old.try_start(move.original)

        move.old.host.link.restore()
        wait_for(lambda: move.shown()["state"] == "running", f"{move.name} to be resumed")
        assert not move.ask("dmesg | grep 'I/O error' || true")
        move.wait_for_progress()
        assert move.ask(shop.FINISH_READER).split()[0] == move.files[shop.UNREAD]

    each(moves, cut)


@pytest.mark.parametrize("how", ["kill --kill-who=main --signal=KILL", "restart"])
def test_they_survive_the_node(node: Host, moves: list[Move], how: str) -> None:
    qemus, before = node.qemu_pids(), node.main_pid("novacron")
    node.run(f"sudo systemctl {how} novacron")
    wait_for(
        lambda: (
            node.main_pid("novacron") not in (before, "0")
            and node.succeeds("systemctl is-active novacron && sudo novacron vm list")
        ),
        "the node to be back",
    )
    each(moves, Move.wait_for_progress)
    assert node.qemu_pids() == qemus
    assert len(qemus) == len(moves)


def test_their_files_are_the_sources_plus_their_own_writes(node: Host, moves: list[Move]) -> None:
    def finish(move: Move) -> None:
        assert len(move.shown()["live_import"]["disks"]) == 2
        node.novacron(f"vm import {move.name} --limit none")
        wait_for_guest(lambda: not move.shown()["live_import"], f"the copy of {move.name}")
        remove = f"sudo novacron source remove {move.old.name}"
        wait_for(lambda: node.succeeds(remove), "the guard to be lifted")
        move.old.host.link.cut()

        count = int(move.ask(shop.FINISH_WRITER))
        files = shop.read_checksums(move.ask(shop.CHECKSUMS))
        expected = shop.after_writes(move.files, count)
        assert set(files.items()) ^ set(expected.items()) == set(), move.name
        assert boot_id(node, move.name) == move.boot_id
        print(f"{move.name}: {len(files)} files are equal, with {count} records on each disk")

    each(moves, finish)
    assert not node.succeeds("pgrep -x ssh")


def test_the_sources_disks_are_unchanged_and_the_originals_start(moves: list[Move]) -> None:
    for move in moves:
        assert move.disk_digests() == move.digests
        move.node.novacron(f"vm stop {move.name} --force")
        assert move.old.try_start(move.original)
