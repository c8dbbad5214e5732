"""Which devices get a group, and how a host finds that group again."""

from __future__ import annotations

import os
import struct
import threading
from pathlib import Path

import pytest

from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service import commands, physical_volume, search
from novacron.vm.storage.lvm.service.devices import Device, Devices
from novacron.vm.storage.lvm.service.messages import GroupAbsentError
from novacron.vm.storage.lvm.service.metadata import Metadata
from tests.vm.storage.lvm.service import loop_devices
from tests.vm.storage.lvm.service.hosts import GIB, LvmHost, San, open_san
from tests.vm.storage.lvm.service.test_volumes import SECRET, write
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.slow

MIB = 1024**2


def head(san: San) -> bytes:
    with san.file.open("rb") as lun:
        return lun.read(MIB)


def erase(san: San) -> None:
    size = san.file.stat().st_size
    os.truncate(san.file, 0)
    os.truncate(san.file, size)


async def test_a_device_that_holds_anything_is_refused_and_left_as_it_is(tmp_path: Path) -> None:
    with open_san(tmp_path, GIB) as san:
        host = san.add_host()
        client, device = host.client(), host.device
        table = bytes(4) + b"\x83" + bytes(3) + (2048).to_bytes(4, "little") * 2
        contents = {
            "a signature of swap": lambda: commands.run(["mkswap", device], DEADLINE),
            "a physical volume of another": lambda: san.lvm("pvcreate", device),
            "a partition table": lambda: write(device, 446, table.ljust(64, b"\0") + b"\x55\xaa"),
            "unknown kind at its start": lambda: write(device, 3 * MIB, SECRET),
            "unknown kind at its end": lambda: write(device, GIB - len(SECRET), SECRET),
        }
        for cause, fill in contents.items():
            fill()
            before = head(san)
            with pytest.raises(VmConflictError, match=cause):
                await client.make_group(device)
            assert head(san) == before
            erase(san)
        with open(os.open(device, os.O_RDONLY | os.O_EXCL), "rb"):
            assert "exclusively" in (await client.inspect(device)).obstacle
        for path in str(san.file), "/dev/null", "--yes", f"{device}\0", f"/dev/..{san.file}":
            with pytest.raises(VmInvalidError, match="not a block device"):
                await client.inspect(path)
        with pytest.raises(VmInvalidError, match="is restricted to"):
            await client.inspect(loop_devices.attach(san.file))

        group = (await client.make_group(device)).uuid
        assert (await client.inspect(device))[-3:] == (group, "", "")
        with pytest.raises(VmConflictError, match="already holds"):
            await client.make_group(device)
        await client.remove_group(group)
        assert head(san) == bytes(MIB)
        with pytest.raises(GroupAbsentError):
            await client.state(group)


async def test_a_group_that_was_half_made_is_finished(san: San, lvm_host: LvmHost) -> None:
    client, device = lvm_host.client(), lvm_host.device
    for has_label in True, False:
        options = f"--uuid={physical_volume.new_uuid()}", "--norestorefile", "--metadatasize=127m"
        san.lvm("pvcreate", *options, device)
        if not has_label:
            write(device, 512, bytes(512))
        assert (await client.inspect(device))[-3:] == (None, "", "")
        await client.create((await client.make_group(device)).uuid, 1, {})
        erase(san)


async def test_reading_neither_writes_nor_trusts_damaged_metadata(
    san: San, lvm_host: LvmHost, lvm_group: str
) -> None:
    client = lvm_host.client()
    name = (await client.create(lvm_group, 1, {})).name
    before = head(san)
    await client.list(lvm_group)
    await client.map(lvm_group, [name])
    await client.inspect(lvm_host.device)
    assert head(san) == before

    write(lvm_host.device, before.rindex(b"extent_count = 1") + 15, b"9")
    damaged = head(san)
    with pytest.raises(VmConflictError, match="is damaged"):
        await client.make_group(lvm_host.device)
    with pytest.raises(VmUnavailableError, match="is damaged"):
        await san.add_host().client().map(lvm_group, [name])
    assert head(san) == damaged


async def test_metadata_that_wraps_around_its_area_is_read(san: San, lvm_host: LvmHost) -> None:
    options = f"--uuid={physical_volume.new_uuid()}", "--norestorefile", "--dataalignment=64k"
    san.lvm("pvcreate", *options, "--metadatasize=32k", lvm_host.device)
    san.lvm("vgcreate", "--addtag=novacron", "small", lvm_host.device)
    client = lvm_host.client()
    group = (await client.inspect(lvm_host.device)).group
    assert group is not None
    for _ in range(10):
        await client.create(group, 1, {"filling": "x" * 1900})
        area_bytes, offset, size = struct.unpack_from("<QQQ", head(san), 4096 + 32)
        if offset + size > area_bytes:
            return
    pytest.fail("the text has never wrapped")


async def test_a_search_refuses_a_copy_of_the_lun_and_passes_over_a_hung_one(
    san: San, lvm_host: LvmHost, lvm_group: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = san.directory / "copy"
    copy.write_bytes(head(san))
    other = loop_devices.attach(copy)
    finder = search.Search(Devices([lvm_host.device, other]))
    monkeypatch.setattr(search, "COPY_SECONDS", DEADLINE)
    monkeypatch.setattr(search, "SEARCH_SECONDS", DEADLINE)
    with pytest.raises(VmConflictError, match="copies of one LUN"):
        finder.find(lvm_group)
    with monkeypatch.context() as patch:  # as if the copy were a member of a mirror
        mirror = Devices().resolve(lvm_host.device)
        patch.setattr(Device, "holders", lambda device: [] if device == mirror else [mirror])
        assert finder.find(lvm_group) == mirror

    real, returned, hung = physical_volume.read, threading.Event(), []

    def read(descriptor: int, earlier: Metadata | None = None) -> physical_volume.Content:
        if os.fstat(descriptor).st_rdev == os.stat(other).st_rdev:
            hung.append(threading.current_thread())
            returned.wait()
        return real(descriptor, earlier)

    monkeypatch.setattr(physical_volume, "read", read)
    monkeypatch.setattr(search, "COPY_SECONDS", 0)
    try:
        assert [str(finder.find(lvm_group).path) for _ in range(3)] == [lvm_host.device] * 3
        await until(lambda: hung)
    finally:
        returned.set()
    assert len(hung) == 1
    hung[0].join()

    monkeypatch.undo()
    san.lvm(
        "vgchange", "--addtag=novacron.multipath", (await lvm_host.client().state(lvm_group)).name
    )
    with pytest.raises(GroupAbsentError, match="only the single path"):
        search.Search(Devices([lvm_host.device])).find(lvm_group)
