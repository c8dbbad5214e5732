"""Volumes through the real service and real LVM."""

from __future__ import annotations

import contextlib
import os
import pwd
import stat
import subprocess
from pathlib import Path

import pytest

from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.storage.lvm.service import direct_io
from novacron.vm.storage.lvm.service.client import LvmClient
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES, GroupAbsentError
from tests.vm.storage.lvm.service.hosts import GIB, LvmHost, San, open_san

pytestmark = pytest.mark.slow

SECRET = b"a guest's secret".ljust(4096, b"!")


def write(path: Path | str, offset: int, data: bytes) -> None:
    with open(path, "r+b", 0) as device:
        os.pwrite(device.fileno(), data, offset)
        os.fsync(device.fileno())


def read(path: Path | str, offset: int) -> bytes:
    with direct_io.opened(Path(path)) as descriptor:
        return direct_io.read(descriptor, offset, len(SECRET))


async def discard(client: LvmClient, group: str, name: str) -> None:
    await client.free(group, [name], "a")
    while await client.wipe(group, name, "a"):
        pass
    await client.remove(group, [name], "a")


@pytest.mark.parametrize("sector_bytes", [512, 4096])
async def test_another_host_sees_a_volume_with_its_tags_data_and_growth(
    tmp_path: Path, sector_bytes: int
) -> None:
    with open_san(tmp_path, sector_bytes=sector_bytes) as san:
        first, second = san.add_host(), san.add_host(user="nobody")
        a, b = first.client(), second.client()
        group = (await a.make_group(first.device)).uuid
        empty = await b.list(group)
        assert (empty.state.device, empty.state.sector_bytes) == (second.device, sector_bytes)
        tags = {"name": '--yes "é" & %41 ~\n}\n}\n', "long": "x" * 1900, "empty": ""}
        volume = await a.create(group, 1, tags)
        neighbour = await a.create(group, 1, {})
        assert (volume.size_bytes, volume.tags) == (EXTENT_BYTES, tags)
        listed = await b.list(group)
        assert listed.volumes == {volume.name: volume, neighbour.name: neighbour}
        assert listed.state.free_bytes == empty.state.free_bytes - 2 * EXTENT_BYTES
        assert (await b.list(group)).volumes is listed.volumes

        [here], [there] = await a.map(group, [volume.name]), await b.map(group, [volume.name])
        node = there.stat()
        assert (node.st_mode, node.st_uid) == (stat.S_IFBLK | 0o600, pwd.getpwnam("nobody").pw_uid)
        with there.open("rb", 0) as guest:
            await a.grow(group, volume.name, 3 * EXTENT_BYTES)
            write(here, 2 * EXTENT_BYTES, SECRET)
            second.kill()
            second.start()
            assert await b.map(group, [volume.name]) == [there]
            assert guest.seek(0, os.SEEK_END) == 3 * EXTENT_BYTES
            assert read(there, 2 * EXTENT_BYTES) == SECRET
            assert await b.unmap(group) == [volume.name]
            assert await b.mapped(group) == {volume.name: True}
        assert await b.unmap(group) == []
        assert not there.exists()
        await discard(a, group, neighbour.name)
        assert list((await b.list(group)).volumes) == [volume.name]


async def test_tags_of_several_volumes_change_in_one_commit_or_not_at_all(
    san: San, lvm_host: LvmHost, lvm_group: str
) -> None:
    client = lvm_host.client()
    old, new, other = [(await client.create(lvm_group, 1, {"n": n})).name for n in "abc"]
    layout = san.lvm("lvs", "-o", "name,uuid,attr,seg_pe_ranges,autoactivation,vg_systemid")
    before = await client.list(lvm_group)
    with pytest.raises(VmNotFoundError):
        await client.retag(lvm_group, {new: {"n": "a"}}, [old, "absent"], "a")
    with pytest.raises(VmConflictError, match="has changed meanwhile"):
        await client.retag(lvm_group, {new: {}}, if_sequence=before.state.sequence - 1)
    with pytest.raises(VmInvalidError):
        await client.retag(lvm_group, {new: {"--yes": ""}})
    assert await client.list(lvm_group) == before

    await client.retag(lvm_group, {new: {"n": "a"}}, [old], "a", if_sequence=before.state.sequence)
    after = await client.list(lvm_group)
    assert after.state.sequence == before.state.sequence + 1
    assert {name: (volume.tags, volume.wiper) for name, volume in after.volumes.items()} == {
        old: ({}, "a"),
        new: ({"n": "a"}, None),
        other: ({"n": "c"}, None),
    }
    assert san.lvm("lvs", "-o", "name,uuid,attr,seg_pe_ranges,autoactivation,vg_systemid") == layout


async def test_extents_are_released_only_after_their_one_wiper_has_zeroed_them(
    san: San, lvm_host: LvmHost, lvm_group: str
) -> None:
    client = lvm_host.client()
    name = (await client.create(lvm_group, GIB, {})).name
    [path] = await client.map(lvm_group, [name])
    write(path, GIB - len(SECRET), SECRET)
    with pytest.raises(VmConflictError, match="has not been freed"):
        await client.wipe(lvm_group, name, "a")
    with path.open("rb"):
        await client.free(lvm_group, [name], "a")
        with pytest.raises(VmConflictError, match="still has it open"):
            await client.wipe(lvm_group, name, "a")
    with pytest.raises(VmNotFoundError):
        await client.map(lvm_group, [name])
    with pytest.raises(VmNotFoundError):
        await client.retag(lvm_group, {name: {}})
    with pytest.raises(VmConflictError, match="a wipes it"):
        await client.wipe(lvm_group, name, "b")
    with pytest.raises(VmConflictError, match="has not wiped it"):
        await client.remove(lvm_group, [name], "a")
    assert (await client.state(lvm_group)).freed_bytes == GIB
    assert san.holds(SECRET)

    while await client.wipe(lvm_group, name, "a"):
        pass
    lvm_host.kill()
    lvm_host.start()
    await client.remove(lvm_group, [name], "a")
    assert not san.holds(SECRET)
    state = await client.state(lvm_group)
    assert (state.free_bytes, await client.mapped(lvm_group)) == (state.size_bytes, {})


async def test_a_full_group_uses_its_gaps_and_then_the_growth_of_its_lun(tmp_path: Path) -> None:
    with open_san(tmp_path, GIB) as san, contextlib.ExitStack() as stack:
        host = san.add_host()
        client = host.client()
        write(host.device, 64 * 1024**2, SECRET)  # where the first extent will be
        state = await client.make_group(host.device)
        group = state.uuid
        # As device-mapper does while any volume is mapped.
        stack.callback(os.close, os.open(host.device, os.O_RDONLY | os.O_EXCL))
        gap = await client.create(group, 1, {})
        assert not san.holds(SECRET)
        await client.create(group, 1, {})
        await discard(client, group, gap.name)
        await client.create(group, state.size_bytes - EXTENT_BYTES, {})
        with pytest.raises(VmCapacityError, match="is full: 4 MiB are needed and 0 MiB are free"):
            await client.create(group, 1, {})
        assert san.lvm("vgs", "--noheadings", "-o", "vg_free_count").strip() == "1"

        san.grow(3 * GIB)
        assert (await client.rescan(group)).growable_bytes == 2 * GIB
        with pytest.raises(VmInvalidError):
            await client.grow_group(group, 4 * GIB)
        assert (await client.grow_group(group, 2 * GIB)).free_bytes == GIB
        assert (await client.grow_group(group, GIB)).free_bytes == GIB
        assert (await client.grow_group(group)).free_bytes == 2 * GIB
        await client.create(group, 2 * GIB, {})


async def test_the_hosts_lvm_and_the_service_leave_each_others_volumes_alone(
    san: San, lvm_host: LvmHost, lvm_group: str
) -> None:
    client = lvm_host.client()
    state = await client.label_group(lvm_group, {"owner": "a"})
    state = await client.label_group(lvm_group, {"owner": "b"}, if_sequence=state.sequence)
    assert state.labels == {"owner": "b"}
    assert state.name not in san.lvm("vgs", as_owner=False)
    with pytest.raises(subprocess.CalledProcessError) as refused:
        san.lvm("vgchange", "--activate=y", state.name, as_owner=False)
    assert "system ID novacron" in refused.value.stderr

    san.lvm("lvcreate", "-an", "-Zn", "-l1", "-n", "theirs", state.name)
    listed = await client.list(lvm_group)
    assert (listed.volumes, listed.state.free_bytes) == ({}, state.free_bytes - EXTENT_BYTES)
    with pytest.raises(VmNotFoundError):
        await client.map(lvm_group, ["theirs"])
    with pytest.raises(VmNotFoundError):
        await client.free(lvm_group, ["theirs"], "a")
    with pytest.raises(VmConflictError):
        await client.remove_group(lvm_group)

    san.lvm("vgchange", "--deltag", "novacron", state.name)
    with pytest.raises(GroupAbsentError):
        await client.create(lvm_group, 1, {})
    assert "holds the volume group" in (await client.inspect(lvm_host.device)).obstacle
