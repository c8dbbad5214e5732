"""The file reader on rarer layouts, and on a large disk. ``make test-release`` runs this."""

from __future__ import annotations

import hashlib
import random
import resource
import shutil
import subprocess

import pytest
import trio

from guest.archive import Archive
from guest.build import BUILD_DIR
from guest.file_reader.debian_files import DebianFiles
from novacron.vm.errors import VmConflictError
from novacron.vm.file_reader.guest_files import APPEND
from tests.vm.file_reader.plain_qemu import content_of, running_reader
from tests.vm.file_reader.written_disks import MIB, QEMU, _initrd, written_disks

pytestmark = pytest.mark.timeout(1200)

LONG_NAME = ("語" * 255).encode()
DISKS = ("left", "right", "ntfs", "fat", "btrfs", "namesake")
SCRIPT = b"""#!/bin/sh
export PATH=/bin
mount -t devtmpfs dev /dev && mount -t proc proc /proc && mount -t sysfs sys /sys
set -eux
modprobe -a virtio_pci virtio_blk dm_mod fuse
put() { echo "$1" >"/mnt/$2" && umount /mnt; }
lvm vgcreate vg /dev/vdf
lvm lvcreate -y -n origin -L 16M vg
/bin/mke2fs -q -t ext2 /dev/vg/origin
mount -t ext2 /dev/vg/origin /mnt && put other file
lvm vgchange --activate=n
echo virtio5 >/sys/bus/virtio/drivers/virtio_blk/unbind
lvm vgcreate vg /dev/vda /dev/vdb
lvm lvcreate -y -n mirror --type raid1 --nosync -L 16M vg
lvm lvcreate -y -n origin -L 16M vg /dev/vda
/bin/mke2fs -q -t ext3 /dev/vg/mirror
/bin/mke2fs -q -t ext2 /dev/vg/origin
mkntfs -q --fast --force /dev/vdc
mkfs.fat -I /dev/vdd
mkfs.btrfs -q --checksum blake2 /dev/vde
mount -t ext3 /dev/vg/mirror /mnt && put mirrored file
mount -t ext2 /dev/vg/origin /mnt && put before file
lvm lvcreate -y -s -n earlier -L 8M vg/origin /dev/vda
mount -t ext2 /dev/vg/origin /mnt && put after file
ntfs-3g /dev/vdc /mnt && put long %(name)s
mount -t vfat -o utf8 /dev/vdd /mnt && put long %(name)s
mount -t btrfs -o compress=zstd /dev/vde /mnt && put "$(seq 9999)" file
echo 'The disks are written.'
reboot -f
""" % {b"name": LONG_NAME}


def write_layouts(folder):
    written_disks()  # fetches the programs
    files = DebianFiles(BUILD_DIR / "written-disks/packages")
    replacement = Archive()
    replacement.add_file("init", SCRIPT, executable=True)
    (folder / "initrd").write_bytes(_initrd(files) + replacement.finish())
    command = [*QEMU, "-m", "512", "-serial", "stdio", "-kernel", files.kernel]
    command += ["-initrd", folder / "initrd", "-append", APPEND]
    for name in DISKS:
        with (folder / name).open("wb") as disk:
            disk.truncate(128 * MIB)
        command += ["-drive", f"file={folder / name},if=virtio,format=raw,cache=unsafe"]
    said = subprocess.check_output(command, stdin=subprocess.DEVNULL).decode(errors="replace")
    assert "\nThe disks are written." in said, said[-4000:]
    return {name: folder / name for name in DISKS}


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    folder = tmp_path_factory.mktemp("layouts")
    disks = write_layouts(folder)
    del disks["right"]
    with running_reader(disks | {"copy": disks["btrfs"]}, folder) as running:
        yield running.client


@pytest.mark.parametrize(
    ("volume", "name", "content"),
    [
        ("vg:mirror", b"file", b"mirrored\n"),
        ("vg:origin", b"file", b"after\n"),
        ("vg:earlier", b"file", b"before\n"),
        ("vg.2:origin", b"file", b"other\n"),
        ("ntfs", LONG_NAME, b"long\n"),
        ("fat", LONG_NAME, b"long\n"),
        ("btrfs", b"file", b"".join(b"%d\n" % number for number in range(1, 10_000))),
    ],
    ids=[
        "half a mirror",
        "origin",
        "snapshot",
        "namesake",
        "long in NTFS",
        "long in FAT",
        "compressed",
    ],
)
async def test_a_file_is_listed_and_read(client, volume, name, content):
    assert name in [entry.name for entry in (await client.page(volume, ())).entries]
    assert await content_of(client, volume, name) == content


async def test_the_copy_of_a_btrfs_device_is_refused(client):
    with pytest.raises(VmConflictError, match="same UUID"):
        await client.page("copy", ())


@pytest.fixture
def large_disk(tmp_path):
    """An ext4 with a small file and two of 1 GiB, and the SHA-256 of one of those."""
    tree, block = tmp_path / "tree", random.Random(0).randbytes(MIB)
    tree.mkdir()
    (tree / "small").write_text("small")
    for name in ("first", "second"):
        digest = hashlib.sha256()
        with (tree / name).open("wb") as file:
            for number in range(1024):
                file.write(piece := b"%08d%s" % (number, block[8:]))
                digest.update(piece)
    subprocess.run(["/sbin/mke2fs", "-qt", "ext4", "-d", tree, tmp_path / "disk", "3G"], check=True)
    shutil.rmtree(tree)
    yield tmp_path / "disk", digest.digest()
    (tmp_path / "disk").unlink()


async def test_a_large_disk_is_read_sparingly_and_streamed(large_disk, tmp_path):
    disk, expected = large_disk
    with running_reader({"root": disk}, tmp_path) as reader:
        assert await content_of(reader.client, "root", b"small") == b"small"
        print(f"{reader.bytes_read()} bytes read for the small file")
        assert reader.bytes_read() < 2 * MIB

        digest, peak_kib = hashlib.sha256(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        async with reader.client.download("root", (b"second",)) as download:
            async for piece in download:
                digest.update(piece)
        assert digest.digest() == expected
        assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - peak_kib < 32 * 1024

        await reader.stream.aclose()  # the program exits, so the kernel panics
        assert await trio.to_thread.run_sync(reader.qemu.wait, 120) == 0
