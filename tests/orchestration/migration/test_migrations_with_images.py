"""Of a guest that stands on an image, memory that both hosts find in it is not sent."""

import re

import pytest
import trio

from guest.disk import build_disk
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.live import mirroring
from tests.orchestration.qemu_host import MIB, boot, bring, ended, failure, shell

pytestmark = pytest.mark.slow

FILES = "mount -o ro /dev/vda /mnt && cat /mnt/*.so* | md5sum"


@pytest.fixture
def disk(tmp_path):
    path = tmp_path / "files.qcow2"
    build_disk(path, 24)
    return path


async def boot_on(disk, a, b):
    """A guest on *a* that has read all files of an image which both have."""
    for parts in (a, b):
        await bring(parts, "files", disk, "disk")
    from guest.build import build

    kernel, initrd = await trio.to_thread.run_sync(build, print)
    await bring(a, "kernel", kernel)
    await bring(a, "initrd", initrd)
    await boot(a, image="files", disk_bytes=None)
    return await shell(a, f"mkdir -p /mnt; {FILES}; memory fill 16; memory dirty 500")


async def start_migration(parts, to):
    """Over a slow link: on a fast one, sending a page costs less than finding it."""
    return await parts.migration.migrate(MigrateVm(vm="web", to=to, limit_bps=20 * MIB), "test")


async def move(parts, to):
    return await ended(parts, await start_migration(parts, to))


def sent_pages(result):
    """Each once. Their bytes depend on the codec, and so on what else the host has to do."""
    pages = result["pages"]
    sent = pages["whole_pages"] + pages["changed_pages"] + pages["equal_pages"]
    return sent - pages["resent_pages"]


async def test_memory_that_an_image_holds_is_not_sent(hosts, disk, monkeypatch):
    close_exports, closed_when = mirroring.close_exports, []

    async def note_status(guest):
        closed_when.append((await guest.execute("query-migrate"))["status"])
        await close_exports(guest)

    monkeypatch.setattr(mirroring, "close_exports", note_status)
    for host in hosts:
        host.without_work.add("index images")
    async with hosts[0].running() as a, hosts[1].running() as b:
        sums = await boot_on(disk, a, b)
        await a.indexer.index_images()
        there = await move(a, "b")
        assert there["pages"]["found_pages"] * 4096 > 20 * MIB
        # A file that the guest reads just before its pause is among the last pages.
        assert closed_when == ["completed"]
        # What it has in its memory, and what it reads anew.
        assert (await shell(b, "memory check")).startswith("good")
        for how in ("", "echo 3 >/proc/sys/vm/drop_caches; "):
            assert (await shell(b, how + "cat /mnt/*.so* | md5sum")).split()[0] == sums.split()[0]
        # Without an index there it comes back as any other.
        back = await move(b, "a")
        assert back["pages"]["found_pages"] == 0
        assert sent_pages(back) > sent_pages(there)
        assert (await shell(a, "cat /mnt/*.so* | md5sum")).split()[0] == sums.split()[0]
        # One that is damaged is named, and the guest runs on.
        file = next(b.pools.get("local").images.glob("*.qcow2"))
        with file.open("r+b") as opened:
            opened.seek(4 * MIB)
            opened.write(bytes(2 * MIB))
        task = await start_migration(a, "b")
        assert re.search(r"cannot read .*image files", str(await failure(a, task)))
        assert (await shell(a, "cat /mnt/*.so* | md5sum; memory check")).split()[::2] == [
            sums.split()[0],
            "good",
        ]
