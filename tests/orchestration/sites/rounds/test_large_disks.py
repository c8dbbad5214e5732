"""Rounds of a sparse disk of 8 TiB cost what its data costs. The disk is a real qcow2 file."""

import contextlib
import json
import os
import secrets
import subprocess

import pytest

from novacron.files.stored import new_id
from novacron.orchestration.sites.rounds.frames import Channel
from novacron.orchestration.sites.rounds.transmission import Progress, transmitting
from novacron.units import GIB, MIB
from novacron.vm.archive.members import encode_vm_spec_json
from novacron.vm.errors import VmCapacityError
from novacron.vm.site_copies.copy import SiteCopy
from novacron.vm.site_copies.manifest import Manifest
from novacron.vm.site_copies.restoring import restore_round
from novacron.vm.site_copies.seeding import seed_copy
from novacron.vm.site_copies.sources import Moment, open_sources
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import nbd, volumes
from novacron.vm.storage.bitmaps import site_bitmap
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.qcow2 import LINKED_SUFFIX
from tests.orchestration.sites.rounds.streams import KIB, link_to
from tests.orchestration.sites.rounds.test_wire import store
from tests.vm.disk_files import qemu_img

__all__ = ["store"]
pytestmark = pytest.mark.slow

TRIM = [f"discard {gib}G 1G" for gib in range(3)]


class Primary:
    def __init__(self, store, size_bytes):
        id = new_id()
        self.disk = Disk(
            name="root", file=volumes.new_name(id, "root"), size_bytes=size_bytes, slot=10
        )
        self.vm = Vm(id=id, name="db", memory_bytes=64 * MIB, disks=(self.disk,))
        self.copy = store.copy("dr", "", id)
        self.pools, self.path = self.copy.scope.pools, self.copy.pool.path_of(self.disk.file)
        self.driver = driver_for(self.pools, "local")

    async def create(self, *commands):
        await self.driver.create_vm(self.vm.id)
        await self.driver.create(self.disk.file, self.disk.size_bytes)
        self.write(*commands)

    def write(self, *commands):
        words = [word for one in commands for word in ("-c", one)]
        command = ["qemu-io", "-t", "unsafe", "-d", "unmap", *words, self.path]
        subprocess.run(command, check=True, capture_output=True)

    async def track(self):
        moment = Moment(secrets.token_hex(8), self.vm, {})
        await self.driver.add_bitmap(self.disk.file, site_bitmap("dr", moment.id))
        return moment

    async def send(self):
        """Return the bytes that the round has read."""
        moment, progress = await self.track(), Progress()
        spec = encode_vm_spec_json(self.vm, {}).decode()
        async with link_to(self.copy) as link, transmitting(Channel(link), progress) as round:
            known = (await round.state()).parts
            async with open_sources(self.pools, moment, {}, "dr", known) as sources:
                parts = tuple(one.part for one in sources)
                await round.send(
                    Manifest(id=moment.id, taken_at=1, spec=spec, parts=parts), sources
                )
            await round.commit()
        return progress.read_bytes

    async def assert_restored(self):
        async def unchanged(vm):
            return vm

        round = (await self.copy.rounds())[-1].id
        vm, _ = await restore_round(self.pools, self.copy, round, new_id(), unchanged, pool_map={})
        path = self.copy.pool.path_of(vm.disks[0].file)
        qemu_img("compare", self.path, path)
        return path


def count_calls(monkeypatch, owner, name):
    calls, function = [], getattr(owner, name)

    def counted(*arguments):
        calls.append(arguments)
        return function(*arguments)

    monkeypatch.setattr(owner, name, counted)
    return calls


async def test_a_round_and_its_restore_pass_over_the_holes(store, monkeypatch):
    db = Primary(store, 8192 * GIB)
    # Across two spans, across two refcount blocks of the base, and at the very end.
    offsets = GIB - 64 * KIB, 2 * GIB - 128 * KIB, 4096 * GIB, 8192 * GIB - 128 * KIB
    await db.create(*(f"write -P {n + 1} {offset} 128k" for n, offset in enumerate(offsets)))
    requests = count_calls(monkeypatch, nbd.Export, "extents")
    assert await db.send() == 512 * KIB
    assert len(requests) < 2100

    queries = count_calls(monkeypatch, SiteCopy, "run")
    statements = []
    db.copy.history._db.set_trace_callback(statements.append)
    await db.copy.verify((await db.copy.rounds())[-1].id)
    await db.assert_restored()
    assert max(len(queries), len(statements)) < 150


async def test_qemu_finds_the_holes_of_a_linked_base_without_walking_its_length(store):
    """QEMU reads refcounts until it has met a ninth more clusters than the file occupies."""
    db = Primary(store, 64 * GIB)
    await db.create("write -P 1 64k 64k", "write -P 2 2G 4M", "write -P 3 63G 64k")
    await db.send()
    path = await db.assert_restored()
    base = path.with_name(path.stem + LINKED_SUFFIX)
    qemu_img("check", base)
    extents = json.loads(qemu_img("map", "--output=json", base))
    early = sum(one["length"] for one in extents if "offset" in one and one["offset"] < 2 * GIB)
    assert early > base.stat().st_blocks * 512 * 10 / 9 + 128 * KIB
    assert sum(one["length"] for one in extents if not one["zero"]) == 4 * MIB + 128 * KIB


async def test_a_trimmed_disk_is_read_only_where_the_copy_has_data(store):
    db = Primary(store, 4 * GIB)
    await db.create("write -P 1 0 1M", "write -P 2 900M 4M", "write -P 3 1G 256k")
    await db.send()
    db.write("discard 512k 800M", *TRIM[1:], "write -P 4 1500M 64k")
    assert await db.send() == (512 + 256 + 64) * KIB
    path = await db.assert_restored()
    qemu_img("check", path.with_name(path.stem + LINKED_SUFFIX))


async def test_a_former_primary_that_was_trimmed_is_compared_by_its_data(store):
    db = Primary(store, 4 * GIB)
    await db.create("write -P 1 0 256k", "write -P 2 3G 256k")
    promoted = await db.track()
    db.write(*TRIM)
    await seed_copy(db.pools, promoted, {}, "dr", db.copy, None)
    [known] = db.copy.history.known_parts().values()
    assert (known.since, known.doubtful, known.filled) == ("", set(), {3})
    db.write("write -P 1 0 256k")
    assert await db.send() == 512 * KIB
    await db.assert_restored()


async def test_a_disk_is_refused_if_the_file_system_cannot_hold_its_base(store):
    db = Primary(store, 32 * 1024 * GIB)
    await db.create("write 0 64k")
    with db.path.open("rb") as file, contextlib.suppress(OSError):
        os.lseek(file.fileno(), db.disk.size_bytes, os.SEEK_SET)
        pytest.skip("this file system has files of 32 TiB")
    with pytest.raises(VmCapacityError, match="cannot hold a copy of root"):
        await db.send()
    assert await db.copy.rounds() == []
    with pytest.raises(VmCapacityError, match="cannot hold a copy of root"):
        await seed_copy(db.pools, await db.track(), {}, "dr", db.copy, None)
