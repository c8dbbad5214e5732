"""Disks on which a guest has written the same tree into every file system that the reader reads."""

from __future__ import annotations

import fcntl
import hashlib
import random
import shutil
import subprocess
from pathlib import Path

from guest.build import BUILD_DIR
from guest.file_reader import build as reader_build
from guest.file_reader.debian_files import DebianFiles, fetch
from novacron.vm.file_reader.entries import Hole, Kind, Member
from novacron.vm.file_reader.guest_files import APPEND

MIB = 2**20
QEMU = (
    *("unshare", "--map-root-user", "--net", "qemu-system-x86_64", "-accel", "tcg"),
    *("-nodefaults", "-display", "none", "-no-reboot"),
)
DISKS = ("mbr", "gpt", "pv", "second", "plain")
TREES = {
    "mbr.part1": ("all", "links", "unix"),
    "mbr.part2": ("all", "links", "windows"),
    "mbr.part5": ("all", "windows"),
    "gpt.part2": ("all", "links", "unix"),
    "gpt.part3": ("all", "windows"),
    "my-vg:root-fs": ("all", "links", "unix"),
    "my-vg:thin-lv": ("all", "links", "unix"),
}
"""The volumes that have ``/tree``, if the disks keep their names, and the kinds of entries in it."""

_FILES = {
    "all": {
        b"hello.txt": b"Hello\n",
        b"empty": b"",
        b"a folder/deeper/Mixed Case.TXT": b"deep\r\n",
        "Grüße 日本語.txt".encode(): b"outside ASCII",
        b"-rf $(x) %41 &amp;'": b"text",
    },
    "links": {"😀".encode(): b"a surrogate pair"},
    "windows": {("語" * 80).encode(): b"long"},
    "unix": {
        b"not UTF-8 \xff\xfe": b"bytes",
        b"two\nlines\x1b[2J": b"controls",
        b"..\\<img src=x>": b"markup",
        b"n" * 255: b"longest",
    },
}
_LINKS = {b"link": b"hello.txt", b"dangling": b"../../../etc/shadow"}
_BLOCK = random.Random(0).randbytes(MIB - 16)
_PACKAGES = (
    *reader_build.PACKAGES,
    *("attr", "btrfs-progs", "dosfstools", "e2fsprogs", "exfatprogs", "fdisk", "xfsprogs"),
)
_PROGRAMS = (
    *("btrfs", "mke2fs", "mkfs.btrfs", "mkfs.exfat", "mkfs.fat", "mkfs.xfs", "mkntfs"),
    *("setfattr", "sfdisk"),
)
_APPLETS = (
    *("cat", "cp", "dd", "ln", "mkdir", "mkfifo", "mkswap", "modprobe", "mount", "reboot", "seq"),
    *("sh", "touch", "truncate", "umount", "xargs"),
)
_SCRIPT = Path(__file__).with_name("write_disks.sh")


def written_disks(large_mib: int = 3) -> dict[str, Path]:
    """Return raw images, which are kept between runs. Use them only through overlays or copies."""
    sources = (Path(__file__), _SCRIPT)
    digest = hashlib.sha256(b"".join(map(Path.read_bytes, sources))).hexdigest()[:16]
    home = BUILD_DIR / "written-disks"
    folder = home / f"{large_mib}-{digest}"
    home.mkdir(parents=True, exist_ok=True)
    with (home / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "done").exists():
            for earlier in home.glob(f"{large_mib}-*"):
                shutil.rmtree(earlier)
            folder.mkdir()
            fetch(home / "packages", _PACKAGES, print)
            _write(folder, DebianFiles(home / "packages"), large_mib)
            (folder / "done").touch()
    return {name: folder / name for name in DISKS}


def _initrd(files: DebianFiles) -> bytes:
    archive = reader_build.base_archive(files)
    files.add_programs(archive, _PROGRAMS)
    for name in _APPLETS:
        archive.add_symlink(f"bin/{name}", "busybox")
    archive.add_file("init", _SCRIPT.read_bytes(), executable=True)
    archive.add_file("block", _BLOCK)
    archive.add_directory("mnt")
    for kind, contents in _FILES.items():
        for name, data in contents.items():
            archive.add_file(f"trees/{kind}/{name.decode(errors='surrogateescape')}", data)
    for name, target in _LINKS.items():
        archive.add_symlink(f"trees/links/{name.decode()}", target.decode())
    return archive.finish()


def _write(folder: Path, files: DebianFiles, large_mib: int) -> None:
    (folder / "initrd").write_bytes(_initrd(files))
    part = large_mib + 320
    command = [*QEMU, "-m", "512", "-serial", "stdio", "-kernel", files.kernel]
    command += ["-initrd", folder / "initrd", "-append", f"{APPEND} LARGE_MIB={large_mib}"]
    for name, mib in zip(DISKS, (3 * part + 32, 3 * part + 32, 2 * part, part, 128), strict=True):
        with (folder / name).open("wb") as disk:
            disk.truncate(mib * MIB)
        options = "if=virtio,format=raw,cache=unsafe,discard=unmap,detect-zeroes=unmap"
        command += ["-drive", f"file={folder / name},{options}"]
    timeout = 900 + 3 * large_mib
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout)
    said = (done.stdout + done.stderr).decode(errors="replace")
    assert "\nThe disks are written." in said, said[-6000:]
    (folder / "initrd").unlink()


def expected_tree(volume: str, large_mib: int = 3) -> dict[bytes, tuple[Kind, bytes]]:
    """Map each path below ``/tree`` to its kind, and a file's SHA-256 or a link's target."""
    kinds = TREES[volume]
    contents = {name: data for kind in kinds for name, data in _FILES[kind].items()}
    contents[b"sparse"] = (b"start\n".ljust(3 * MIB, b"\0") + b"middle\n").ljust(6 * MIB, b"\0")
    tree = {name: (Kind.FILE, hashlib.sha256(data).digest()) for name, data in contents.items()}
    large = hashlib.sha256()
    for number in range(1, large_mib + 1):
        large.update(b"%015d\n%s" % (number, _BLOCK))
    tree[b"large"] = (Kind.FILE, large.digest())
    tree[b"a folder"] = tree[b"a folder/deeper"] = (Kind.FOLDER, b"")
    if "links" in kinds:
        tree |= {name: (Kind.LINK, target) for name, target in _LINKS.items()}
    if "unix" in kinds:
        tree |= {b"fifo": (Kind.SPECIAL, b""), b"hard-link": tree[b"hello.txt"]}
    return tree


async def tree_of(download) -> dict[bytes, tuple[Kind, bytes]]:
    """Return a folder's download in the form of :func:`expected_tree`."""
    members = []
    async for piece in download:
        if isinstance(piece, Member):
            members.append((piece, hashlib.sha256()))
        else:
            members[-1][1].update(bytes(piece.size_bytes) if isinstance(piece, Hole) else piece)
    return {
        b"/".join(member.path): (
            member.entry.kind,
            digest.digest() if member.entry.kind is Kind.FILE else member.entry.target,
        )
        for member, digest in members
    }
