"""How the file of a replica's round becomes durable."""

import errno
import os
import shutil

import pytest

from novacron.units import GIB
from novacron.vm.errors import VmError
from novacron.vm.spec import Disk
from novacron.vm.storage import nbd, replica_files
from tests.vm.disk_files import qemu_img, ready_pools

VM = "0a"
DISK = Disk(name="root", file="machines/0a/root.qcow2", size_bytes=8 * GIB, slot=10)
OFFSETS = range(0, DISK.size_bytes, GIB)


@pytest.fixture
async def pools(data_directory):
    pools = await ready_pools(data_directory)
    async with replica_files.writing(pools, VM, DISK, from_scratch=True) as export:
        await export.flush()
    await replica_files.commit_round(pools, VM, [DISK])
    return pools


async def test_a_later_round_is_synced_once_with_all_its_tables(pools, monkeypatch):
    synced = []

    def keep_content(descriptor):
        synced.append(replica.with_name("synced"))
        shutil.copyfile(f"/proc/self/fd/{descriptor}", synced[-1])

    replica = pools.get(DISK.pool).path_of(replica_files.replica_file(VM, DISK))
    async with replica_files.writing(pools, VM, DISK, from_scratch=False) as export:
        for offset in OFFSETS:
            await export.write(offset, b"new")
        with monkeypatch.context() as patch:
            patch.setattr(os, "fdatasync", keep_content)
            await export.flush()
    [copy] = synced
    qemu_img("check", copy)
    assert qemu_img("map", copy).count("synced") == len(OFFSETS)


async def test_a_later_round_fails_if_its_sync_does(pools, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    async with replica_files.writing(pools, VM, DISK, from_scratch=False) as export:
        with monkeypatch.context() as patch:
            patch.setattr(os, "fdatasync", fail)
            with pytest.raises(VmError, match="Input/output error"):
                await export.flush()


@pytest.mark.parametrize(("from_scratch", "cache"), [(True, "writeback"), (False, "unsafe")])
async def test_qemu_syncs_each_table_only_of_a_file_that_may_be_resumed(
    pools, monkeypatch, from_scratch, cache
):
    serve_file, options = nbd.serve_file, []

    def note(file, given, *others):
        options.extend(given)
        return serve_file(file, given, *others)

    monkeypatch.setattr(nbd, "serve_file", note)
    async with replica_files.writing(pools, VM, DISK, from_scratch=from_scratch):
        assert f"--cache={cache}" in options
