"""A template's disk, and what a member of the domain does with it in Chromium."""

from __future__ import annotations

import struct
from pathlib import Path

from bench.browser import Browser
from guest.archive import Archive
from guest.build import APPEND, build
from tests.directories.samba import Samba
from tests.directories.server import PASSWORD
from tests.host.builds import run
from tests.integration.test_web_page import done, type_in_console, visit
from tests.integration.test_web_page_vms import act, open_vm

MEMBER, GROUP = "ada", "vm-users"
MOUNTED = "The data is mounted"
"""The guest says so once its second partition is at /mnt."""

_MIB, _SECTOR_BYTES = 2**20, 512
_BOOT_MIB, _DATA_MIB = 32, 16
_FAT16, _LINUX = 0x0E, 0x83
_BOOT_CODE = Path("/usr/lib/SYSLINUX/mbr.bin")


def build_disk(folder: Path) -> Path:
    """The small guest on a disk with two partitions: FAT to boot from, and ext4 with ``motd``."""
    kernel, initrd = build(print)
    more = Archive()
    more.add_file("etc/profile", f"mount -t ext4 /dev/vda2 /mnt && echo {MOUNTED}\n".encode())
    (folder / "more").write_bytes(more.finish())
    (folder / "syslinux.cfg").write_text(f"default /kernel initrd=/initrd,/more {APPEND}\n")
    boot, data, tree = folder / "boot", folder / "data", folder / "tree"
    geometry = "-t", str(_BOOT_MIB), "-h", "64", "-s", "32", "-H", str(_MIB // _SECTOR_BYTES)
    run("mformat", "-C", *geometry, "-i", boot, "::")
    run("mcopy", "-i", boot, kernel, initrd, folder / "more", folder / "syslinux.cfg", "::")
    run("syslinux", "--install", boot)
    tree.mkdir()
    (tree / "motd").write_text("plain\n")
    run("mke2fs", "-q", "-t", "ext4", "-d", tree, data, f"{_DATA_MIB}M")

    def partition(flags: int, kind: int, start_mib: int, size_mib: int) -> bytes:
        sectors = (mib * _MIB // _SECTOR_BYTES for mib in (start_mib, size_mib))
        return struct.pack("<B3xB3xII", flags, kind, *sectors)

    table = partition(0x80, _FAT16, 1, _BOOT_MIB) + partition(0, _LINUX, 1 + _BOOT_MIB, _DATA_MIB)
    first = (_BOOT_CODE.read_bytes().ljust(446, b"\0") + table).ljust(510, b"\0") + b"\x55\xaa"
    disk = folder / "plain.raw"
    disk.write_bytes(first.ljust(_MIB, b"\0") + boot.read_bytes() + data.read_bytes())
    return disk


def add_people(domain: Samba) -> None:
    """The member is in :data:`GROUP` only through her team. Eve is in no such group."""
    domain.add_group(GROUP)
    domain.add_group("web-team", groups=[GROUP])
    domain.add_user(MEMBER, groups=["web-team"])
    domain.add_user("eve")


def log_in(browser: Browser, user: str) -> None:
    browser.fill("User", user)
    browser.fill("Password", PASSWORD)
    browser.press("Enter")


def open_console(browser: Browser) -> None:
    browser.click("Console", ".tabs")
    browser.wait_for_text(MOUNTED, ".xterm-rows")


def create_vm(browser: Browser, name: str, image: str, node: str) -> None:
    """Leave the hardware to the image, and end at the guest's prompt."""
    visit(browser, "VMs")
    act(browser, "Create VM", "Create", {"Name": name, "Image": image, "Node": node})
    done(browser, "Create VM")
    open_vm(browser, name)
    open_console(browser)


def back_up_and_lose_a_file(browser: Browser, vm: str) -> bytes:
    """Return what the guest had in ``notes/report.txt`` at the backup."""
    write = "mkdir /mnt/notes; seq 20000 >/mnt/notes/report.txt && echo written $((6*7))"
    type_in_console(browser, write, "written 42")
    browser.click("Backups", ".tabs")
    act(browser, "Back up now", "Back up")
    done(browser, f"Back up {vm}")
    open_console(browser)
    type_in_console(browser, "rm -r /mnt/notes && sync && echo deleted $((6*7))", "deleted 42")
    return "".join(f"{number}\n" for number in range(1, 20001)).encode()
