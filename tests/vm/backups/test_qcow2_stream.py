"""The streamed qcow2 files, held against qemu-img."""

import random
import subprocess

import pytest

from novacron.units import GIB, KIB, MIB
from novacron.vm.backups.qcow2_stream import CLUSTER_BYTES, WINDOW_BYTES, Qcow2Stream
from novacron.vm.storage import nbd
from novacron.vm.storage.qemu_img import Sandbox


def run(*words):
    subprocess.run([str(word) for word in words], check=True, stdout=subprocess.DEVNULL)


def write(path, *commands):
    run("qemu-io", "-t", "unsafe", "-d", "unmap", *(f"-c{one}" for one in commands), path)


async def copy(disk, size, target, backing=""):
    sandbox = Sandbox([disk.parent], [])
    async with (
        nbd.open_qcow2(str(disk), "-r", what="read", sandbox=sandbox) as content,
        nbd.open_qcow2(str(disk), "-r", bitmap="changes", what="read", sandbox=sandbox) as changes,
    ):
        stream = await Qcow2Stream.plan(content, size, changes if backing else None, backing)
        with target.open("wb") as file:

            async def send(data):
                file.write(data)

            await stream.write(send, lambda done, total: None)
    assert target.stat().st_size == stream.file_bytes
    run("qemu-img", "check", target)
    run("qemu-img", "compare", disk, target)
    return stream


@pytest.mark.parametrize(
    ("size", "cluster"), [(MIB + 512, "64k"), (3 * GIB, "4k"), (40 * GIB, "1M")]
)
async def test_a_copy_and_its_increments_equal_the_disk(tmp_path, size, cluster):
    disk, rng = tmp_path / "disk", random.Random(size)
    run("qemu-img", "create", "-f", "qcow2", f"-ocluster_size={cluster}", disk, size)
    run("qemu-img", "bitmap", "--add", disk, "changes")
    assert (await copy(disk, size, tmp_path / "0")).data_bytes == 0
    places = [rng.randrange(0, size - 300 * KIB, 512) for _ in range(6)]
    for number in range(1, 4):
        verbs = (f"write -P {number}", f"write -P {number}", "write -z", "discard")
        commands = [f"{rng.choice(verbs)} {at} {rng.randrange(1, 300)}k" for at in places]
        write(disk, *commands, f"write -P {number} {size - 512} 512")
        await copy(disk, size, tmp_path / str(number), str(number - 1))
        run("qemu-img", "bitmap", "--clear", disk, "changes")
    await copy(disk, size, tmp_path / "full")


async def test_discarded_blocks_are_not_read(tmp_path):
    disk = tmp_path / "disk"
    run("qemu-img", "create", "-f", "qcow2", disk, GIB)
    write(disk, "write -P 1 511M 2M")
    run("qemu-img", "bitmap", "--add", disk, "changes")
    await copy(disk, GIB, tmp_path / "full")
    write(disk, "discard 0 1G", "write 5M 1")
    assert (await copy(disk, GIB, tmp_path / "next", "full")).data_bytes == CLUSTER_BYTES


@pytest.mark.parametrize("clusters", [32_760, 32_761, 70_000])
async def test_refcounts_cover_a_file_that_fills_their_first_block(tmp_path, clusters):
    zeros = memoryview(bytes(MIB))

    class AllData:
        async def extents(self, offset, length):
            return [nbd.Extent(offset, length, 0)]

        async def read(self, offset, length):
            return zeros[:length]

    stream = await Qcow2Stream.plan(AllData(), clusters * CLUSTER_BYTES, None, "")
    with (tmp_path / "file").open("wb") as file:

        async def send(data):
            _ = file.seek(len(data), 1) if isinstance(data, memoryview) else file.write(data)

        await stream.write(send, lambda done, total: None)
        assert file.truncate() == stream.file_bytes
    run("qemu-img", "check", tmp_path / "file")


@pytest.mark.slow
async def test_a_disk_of_terabytes_is_planned_in_few_requests(tmp_path, monkeypatch):
    disk, size, requests, extents = tmp_path / "disk", 8192 * GIB, [], nbd.Export.extents

    async def counted(export, offset, length):
        requests.append(offset)
        return await extents(export, offset, length)

    monkeypatch.setattr(nbd.Export, "extents", counted)
    run("qemu-img", "create", "-f", "qcow2", disk, size)
    write(disk, f"write -P 1 {WINDOW_BYTES - MIB} 2M", f"write -P 2 {size - 512} 512")
    run("qemu-img", "bitmap", "--add", disk, "changes")
    assert (await copy(disk, size, tmp_path / "full")).file_bytes < 3 * MIB
    write(disk, f"write -z {WINDOW_BYTES - CLUSTER_BYTES} 128k", "write -P 3 5T 1")
    assert (await copy(disk, size, tmp_path / "next", "full")).data_bytes == CLUSTER_BYTES
    assert len(requests) < 2 * size // (3 * GIB)
