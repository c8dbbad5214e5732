"""The real reader on disks that a guest wrote and then lost power. All tests share one boot."""

from __future__ import annotations

import pytest
import trio

from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.file_reader.entries import Hole, Kind, Member
from tests.vm.file_reader.plain_qemu import content_of, running_reader
from tests.vm.file_reader.written_disks import MIB, TREES, expected_tree, tree_of, written_disks

pytestmark = pytest.mark.timeout(1200)  # the first run writes the disks

EXT4, NTFS, BTRFS, XFS = "mbr.part1", "mbr.part2", "gpt.part2", "my-vg:root-fs"


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    with running_reader(written_disks(), tmp_path_factory.mktemp("reader")) as running:
        yield running


@pytest.fixture
def client(reader):
    return reader.client


async def test_every_volume_is_found_and_named(client):
    assert [(v.id, v.file_system, v.label) for v in await client.volumes()] == [
        (EXT4, "ext4", "my root"),
        (NTFS, "ntfs", "Données 日本"),
        ("mbr.part5", "fat", "BOOT"),
        ("mbr.part6", "swap", ""),
        (BTRFS, "btrfs", "pair"),
        ("gpt.part3", "exfat", ""),
        ("gpt.part4", "luks", ""),
        ("gpt.part5", "bitlocker", ""),
        ("gpt.part6", "refs", ""),
        ("gpt.part7", "unknown", ""),
        ("plain", "ext4", ""),
        (XFS, "xfs", "data"),
        ("my-vg:thin-lv", "ext4", ""),
    ]
    sizes = {volume.id: volume.size_bytes // MIB for volume in await client.volumes()}
    assert (sizes[EXT4], sizes[BTRFS], sizes["plain"]) == (323, 2 * 323, 128)


@pytest.mark.parametrize("volume", TREES)
async def test_a_small_file_costs_few_reads_of_the_disks(reader, volume):
    await reader.client.volumes()
    before = reader.bytes_read()
    assert await content_of(reader.client, volume, b"tree", b"hello.txt") == b"Hello\n"
    assert reader.bytes_read() - before < 2 * MIB


@pytest.mark.parametrize("volume", TREES)
async def test_a_folder_equals_what_the_guest_wrote(client, volume):
    async with client.download(volume, (b"tree",)) as download:
        assert (download.entry.name, download.entry.kind) == (b"tree", Kind.FOLDER)
        assert await tree_of(download) == expected_tree(volume)


@pytest.mark.parametrize("volume", TREES)
async def test_each_listed_name_can_be_opened(client, volume):
    page = await client.page(volume, (b"tree",))
    names = sorted(name for name in expected_tree(volume) if b"/" not in name)
    assert ([entry.name for entry in page.entries], page.next_after) == (names, None)
    for entry in page.entries:
        assert await client.stat(volume, (b"tree", entry.name)) == entry
    for missing in (b"missing", b"a:b*", b"n" * 1000):
        with pytest.raises(VmNotFoundError):
            await client.stat(volume, (b"tree", missing))


@pytest.mark.parametrize("volume", TREES)
async def test_holes_are_sent_as_holes(client, volume):
    async with client.download(volume, (b"tree", b"sparse")) as download:
        data = [piece async for piece in download if isinstance(piece, bytes)]
    assert len(data) == 2
    assert max(map(len, data)) <= 4096


async def test_a_hole_of_a_terabyte_is_one_piece(client):
    async with client.download("plain", (b"vast",)) as download:
        assert [piece async for piece in download] == [Hole(2**40)]


@pytest.mark.parametrize("volume", [EXT4, XFS, BTRFS, NTFS, "my-vg:thin-lv"])
async def test_the_last_write_before_a_power_cut_is_there(client, volume):
    assert await content_of(client, volume, b"late.txt") == b"only in the journal\n"


@pytest.mark.parametrize(
    ("volume", "word"),
    [
        ("gpt.part4", "LUKS"),
        ("gpt.part5", "BitLocker"),
        ("gpt.part6", "ReFS"),
        ("mbr.part6", "swap"),
        ("gpt.part7", "no file system"),
    ],
)
async def test_other_volumes_are_refused_by_name(client, volume, word):
    with pytest.raises(VmConflictError, match=word):
        await client.page(volume, ())


async def test_a_deduplicated_file_is_refused_by_name(client):
    for path in [(b"server", b"deduplicated"), (b"server",)]:
        with pytest.raises(VmConflictError, match=r"/server/deduplicated .* deduplicated NTFS"):
            await content_of(client, NTFS, *path)
    async with client.download(NTFS, (b"server",), keep_unreadable=True) as download:
        kinds = {name: kind for name, (kind, _) in (await tree_of(download)).items()}
    assert kinds == {b"deduplicated": Kind.UNREADABLE, b"ordinary": Kind.FILE}


async def test_links_and_fifos_are_never_opened(client):
    assert (await client.stat("plain", (b"way-out",))).target == b"/"
    with pytest.raises(VmInvalidError, match="links are not followed"):
        await client.page("plain", (b"way-out",))
    with pytest.raises(VmInvalidError, match="links are not followed"):
        await content_of(client, "plain", b"way-out", b"init")
    assert await content_of(client, "plain", b"way-out") == b""
    assert await content_of(client, EXT4, b"tree", b"fifo") == b""


async def test_a_tree_that_is_too_deep_fails_with_the_limit(client):
    with pytest.raises(VmConflictError, match="256 folders deep"):
        async with client.download("plain", (b"deep",)) as download:
            await tree_of(download)


async def test_100_000_entries_are_paged_in_order(client):
    names, after = [], b""
    while after is not None:
        page = await client.page("plain", (b"many",), after=after)
        assert page.total == 100_000
        names += [entry.name for entry in page.entries]
        after = page.next_after
    assert names == sorted(b"%d" % number for number in range(1, 100_001))


async def test_a_listing_passes_a_download_and_an_abandoned_download_stops(reader):
    client, members, started = reader.client, [], trio.Event()

    async def download_many():
        async with client.download("plain", (b"many",)) as download:
            async for piece in download:
                assert isinstance(piece, Member)
                members.append(piece)
                started.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(download_many)
        await started.wait()
        assert (await client.page(EXT4, ())).entries
        nursery.cancel_scope.cancel()
    assert len(members) < 10_000
    assert await content_of(client, "plain", b"hello.txt") == b"Hello\n"
