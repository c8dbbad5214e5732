"""The real reader on damaged and incomplete disks. All tests share one boot, and the last ends it."""

from __future__ import annotations

import signal

import pytest

from novacron.vm.errors import VmConflictError, VmUnresponsiveError
from tests.vm.file_reader.plain_qemu import content_of, running_reader
from tests.vm.file_reader.written_disks import MIB, written_disks

pytestmark = pytest.mark.timeout(1200)  # the first run writes the disks


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    folder, disks = tmp_path_factory.mktemp("damage"), written_disks()
    image = disks["plain"].read_bytes().replace(b"name-in-a-bad-block", b"NAME-IN-A-BAD-BLOCK")
    (folder / "plain").write_bytes(image)
    sector = image.index(b"text-in-a-bad-sector") // 512
    (folder / "faults").write_text(
        f'[inject-error]\nevent = "none"\niotype = "read"\nerrno = "5"\nsector = "{sector}"\n'
    )
    (folder / "stump").write_bytes(image[:2048].ljust(MIB, b"\xff"))
    damaged = {
        "plain": f"blkdebug:{folder}/faults:{folder}/plain",
        "stump": folder / "stump",
        "gpt": disks["gpt"],  # without the other halves of its volume group and its Btrfs
    }
    with running_reader(damaged, folder) as running:
        yield running


async def test_a_file_system_that_cannot_be_mounted_gives_the_kernels_reason(reader):
    with pytest.raises(VmConflictError, match=r"on stump: the file system is damaged.*EXT4-fs"):
        await reader.client.page("stump", ())


async def test_a_logical_volume_names_its_missing_disk(reader):
    with pytest.raises(VmConflictError, match="a disk of this logical volume is missing"):
        await reader.client.page("my-vg:root-fs", ())


async def test_half_a_btrfs_gives_no_file(reader):
    with pytest.raises(VmConflictError, match="damaged"):
        await content_of(reader.client, "gpt.part2", b"tree", b"large")


async def test_a_folder_with_a_bad_block_never_looks_empty(reader):
    for _ in range(12):  # more often than the kernel would log it
        with pytest.raises(VmConflictError, match=r"/victims on plain: .* damaged"):
            await reader.client.page("plain", (b"victims",))


async def test_a_read_error_in_a_file_fails_its_download_and_no_other(reader):
    received = 0
    with pytest.raises(VmConflictError, match=r"/torn on plain: .*Input/output error"):
        async with reader.client.download("plain", (b"torn",)) as download:
            async for piece in download:
                received += len(piece)
    assert 0 < received <= 2 * MIB
    assert await content_of(reader.client, "plain", b"hello.txt") == b"Hello\n"


async def test_a_reader_that_dies_fails_its_download(reader):
    async with reader.client.download("plain", (b"many",)) as download:
        reader.qemu.send_signal(signal.SIGKILL)
        with pytest.raises(VmUnresponsiveError, match="its VM has stopped"):
            [piece async for piece in download]
    assert reader.client.has_failed
