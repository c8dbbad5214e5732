"""The Debian guest that moves in: its two disks, what it writes, and what its files must be then."""

from __future__ import annotations

import hashlib
import os
import random
import re
import tempfile
from pathlib import Path

from novacron.units import GIB, KIB, MIB
from tests.host.builds import run
from tests.host.matrix.debian_disks import copy_with_files, debugfs, partition

READY = "the shop is open"
FOLDERS = ("/srv/root", "/srv/data")
"""One on each disk."""
COMPARED = ("boot", "etc", "root", "srv", "usr")
"""Of the first disk. The rest is empty, or the guest's logs and caches."""
LEDGER_BYTES = 24 * MIB
RECORD_BYTES = 8
RECORDS = LEDGER_BYTES // RECORD_BYTES
STRIDE = 100_003
"""In records. It is prime, so no record replaces another, and each begins on a cluster of its own."""
UNREAD = "/srv/data/archive"
"""Only the guest's reader reads it, a cluster every few seconds."""
UNREAD_CLUSTERS = 16

IDENTITY = "cat /sys/class/dmi/id/product_uuid /sys/class/net/e*/address"
CHECKSUMS = (
    "sync; echo 3 >/proc/sys/vm/drop_caches; "
    f"find /{' /'.join(COMPARED)} -type f ! -path /etc/adjtime -print0 | xargs -0 md5sum -z"
)
"""The agent creates /etc/adjtime when it sets the clock after a pause."""
_FINISH = (
    "touch /run/{0}.stop; while systemctl -q is-active {0}; do sleep 1; done; cat /run/{0}.result"
)
FINISH_READER = _FINISH.format("reader")
"""Prints the checksum of what it has read."""
FINISH_WRITER = _FINISH.format("writer")
"""Prints the number of its records, and fails if a write has."""

_READER = f"""\
for cluster in $(seq 0 {UNREAD_CLUSTERS - 1}); do
  dd if={UNREAD} bs=64K skip=$cluster count=1 iflag=direct status=none
  [ -e /run/reader.stop ] || sleep 5
done | md5sum >/run/reader.result
"""
_FIRST_BOOT = f"""\
{IDENTITY} | tee {"/identity ".join(FOLDERS)}/identity
echo {READY} >/dev/ttyS0
"""
_WRITER = f"""\
set -e
for folder in {" ".join(FOLDERS)}; do rm $folder/obsolete; seq 300000 >$folder/new; done
count=0
until [ -e /run/writer.stop ]; do
  count=$((count + 1))
  for folder in {" ".join(FOLDERS)}; do
    printf '%07d\\n' $count | dd of=$folder/ledger bs={RECORD_BYTES} status=none \\
      seek=$((count * {STRIDE} % {RECORDS})) conv=notrunc,fsync
  done
  echo $count >/run/count.new; mv /run/count.new /run/count
  sleep 3
done
echo $count >/run/writer.result
"""
_UNIT = f"""\
[Unit]
ConditionPathExists=!{FOLDERS[0]}/identity
After=systemd-logind.service
[Service]
Type=oneshot
ExecStart=/bin/sh /root/first-boot
"""
_FILES = {
    "/etc/fstab": (
        "LABEL=root / ext4 errors=remount-ro 0 0\n"
        "LABEL=data /srv/data ext4 x-systemd.device-timeout=30min 0 0\n"
    ),
    "/etc/systemd/system/shop.service": _UNIT,
    "/root/first-boot": _FIRST_BOOT,
    "/root/reader": _READER,
    "/root/writer": _WRITER,
}


def _ledger() -> bytes:
    return random.Random(1).randbytes(LEDGER_BYTES)


def make_disks(debian: Path, directory: Path) -> list[Path]:
    """Raw disks: Debian's, and a sparse one for data."""
    root, data, tree = directory / "root.raw", directory / "data.raw", directory / "tree"
    tree.mkdir(parents=True)
    (tree / "ledger").write_bytes(_ledger())
    (tree / "obsolete").write_text("to be deleted during the copy\n")
    (tree / Path(UNREAD).name).write_bytes(os.urandom(UNREAD_CLUSTERS * 64 * KIB))
    data.touch()
    os.truncate(data, 2 * GIB)
    run("mke2fs", "-q", "-text4", "-Ldata", "-Elazy_itable_init=0", "-d", tree, data)

    copy_with_files(debian, root, _FILES, masked=["networking.service"])
    orders = [f"mkdir {folder}" for folder in FOLDERS]
    orders += [f"write {tree / name} {FOLDERS[0]}/{name}" for name in ("ledger", "obsolete")]
    orders.append("cd /etc/systemd/system/multi-user.target.wants")
    orders.append("symlink shop.service ../shop.service")
    debugfs(partition(root), *orders, write=True)
    return [root, data]


def checksum(content: bytes) -> str:
    return hashlib.md5(content).hexdigest()


def read_checksums(printed: str) -> dict[str, str]:
    """By path, from the output of CHECKSUMS."""
    return {line[34:]: line[:32] for line in printed.split("\0") if line}


def checksums_on(disks: list[Path]) -> dict[str, str]:
    """The same from the disks, without a guest. They must be as a first boot's shutdown left them."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        tree, raw = Path(name, "tree"), Path(name, "data.raw")
        tree.mkdir()
        run("qemu-img", "convert", "--force-share", "-O", "raw", disks[1], raw)
        for file_system in (partition(disks[0]), str(raw)):
            header = run("dumpe2fs", "-h", file_system)
            assert "needs_recovery" not in header
            assert re.search(r"(?m)^Mount count: +1$", header), header
        debugfs(partition(disks[0]), f"rdump /{' /'.join(COMPARED)} {tree}")
        debugfs(str(raw), f"rdump / {tree}{FOLDERS[1]}")
        return {
            f"/{path.relative_to(tree)}": checksum(path.read_bytes())
            for path in tree.rglob("*")
            if not path.is_symlink() and path.is_file()
        }


def after_writes(before: dict[str, str], count: int) -> dict[str, str]:
    """The checksums after the guest's writer has written *count* records."""
    ledger = bytearray(_ledger())
    for number in range(1, count + 1):
        start = number * STRIDE % RECORDS * RECORD_BYTES
        ledger[start : start + RECORD_BYTES] = b"%07d\n" % number
    after = dict(before)
    for folder in FOLDERS:
        del after[f"{folder}/obsolete"]
        after[f"{folder}/ledger"] = checksum(ledger)
        after[f"{folder}/new"] = checksum(b"".join(b"%d\n" % one for one in range(1, 300001)))
    return after
