"""The copies of a group's metadata, on its LUN and on its hosts, and their way back."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from novacron.units import GIB, MIB
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service import (
    archive,
    area_writes,
    commands,
    metadata,
    physical_volume,
    restoring,
    wiping,
)
from novacron.vm.storage.lvm.service.devices import Devices
from novacron.vm.storage.lvm.service.messages import GroupAbsentError, GroupDamagedError
from novacron.vm.storage.lvm.service.metadata import Metadata
from novacron.vm.storage.lvm.service.version_messages import VersionsClient
from tests.vm.storage.lvm.lun_reader import LunReader
from tests.vm.storage.lvm.service.hosts import LvmHost, San, open_san
from tests.vm.storage.lvm.service.slips import make_group_with_one_area, write_gpt, zero_start
from tests.vm.storage.lvm.service.test_volumes import SECRET, write
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow


def assert_lvm_approves(san: San, areas: int) -> Metadata:
    """LVM finds that many areas, and has nothing to say about their headers and texts."""
    argv = ["lvm", "pvck", "--devices", san.hosts[0].device, "--dump", "headers", str(san.file)]
    san.lvm("vgck")
    environment = {"LVM_SYSTEM_DIR": str(san.directory / "lvm")}
    done = commands.run(argv, DEADLINE, environment=environment)
    assert (done.status, "CHECK" in done.output + done.errors) == (0, False), done
    assert san.lvm("pvs", "--noheadings", "-o", "pv_mda_used_count").split() == [str(areas)]
    found = LunReader(san).metadata
    with san.file.open("rb") as lun:
        assert areas == 1 or physical_volume.has_text(lun.fileno(), found.second_area, found.text)
    return found


def places(found: Metadata) -> object:
    return found.data_offset, {name: (one.runs, one.view) for name, one in found.volumes.items()}


def boot(host: LvmHost, *, reinstall: bool = False) -> None:
    host.stop()
    for name in ("groups", "metadata") if reinstall else ("groups",):
        shutil.rmtree(host.directory / name)
    host.start()


@pytest.mark.parametrize(
    ("size_bytes", "sector_bytes"), [(256 * MIB, 512), (8192 * GIB + 3 * MIB + 4096, 4096)]
)
async def test_a_host_without_copies_restores_from_the_second_area(
    tmp_path: Path, size_bytes: int, sector_bytes: int
) -> None:
    with open_san(tmp_path, size_bytes, sector_bytes) as san:
        host = san.add_host()
        client = host.client()
        group = (await client.make_group(host.device)).uuid
        await client.create(group, 1, {"name": "kept"})
        before = assert_lvm_approves(san, 2)
        zero_start(host.device)
        boot(host, reinstall=True)

        with pytest.raises(GroupDamagedError, match="pool restore"):
            await client.list(group)
        report = await client.inspect(host.device)
        assert (report.damaged_group, report.has_remains) == (group, True)
        with pytest.raises(VmConflictError, match="metadata is damaged"):
            await client.make_group(host.device)
        versions = VersionsClient(client, group)
        assert (await versions.examine()).on_device.sequence == before.sequence

        assert (await versions.restore(before.sequence, 0)).sequence == before.sequence + 1
        after = assert_lvm_approves(san, 2)
        assert (places(after), after.second_area) == (places(before), before.second_area)
        await client.create(group, 1, {})
        assert_lvm_approves(san, 2)


async def test_a_group_with_one_area_is_restored_by_a_host_that_has_only_read_it(
    san: San, lvm_host: LvmHost
) -> None:
    group, reader = await make_group_with_one_area(san), san.add_host()
    await lvm_host.client().create(group, 1, {"name": "kept"})
    san.grow(65 * GIB)
    assert (await lvm_host.client().grow_group(group)).growable_bytes == 0
    await reader.client().state(group)
    before = assert_lvm_approves(san, 1)
    zero_start(lvm_host.device)
    write_gpt(lvm_host.device)
    boot(reader)

    report = await reader.client().inspect(reader.device)
    assert (report.damaged_group, report.has_remains) == (group, False)
    versions = VersionsClient(reader.client(), group)
    assert (await versions.examine()).on_device is None
    with pytest.raises(VmConflictError, match="no intact copy"):
        await versions.restore(before.sequence - 1, 0)
    with pytest.raises(VmInvalidError, match="out of range"):
        await versions.restore(before.sequence, 2**40)
    assert (await versions.restore(before.sequence, 70)).sequence == 71
    assert places(assert_lvm_approves(san, 1)) == places(before)
    listed = commands.run(["wipefs", "-n", "-i", "-O", "TYPE", reader.device], DEADLINE)
    assert listed.output.split() == ["LVM2_member"]


async def test_a_restore_spares_open_volumes_file_systems_and_unknown_devices(
    san: San, lvm_host: LvmHost, lvm_group: str
) -> None:
    client, versions = lvm_host.client(), VersionsClient(lvm_host.client(), lvm_group)
    [path] = await client.map(lvm_group, [(await client.create(lvm_group, 1, {})).name])
    sequence = (await client.state(lvm_group)).sequence
    with path.open("rb"):
        zero_start(lvm_host.device)
        with pytest.raises(VmConflictError, match=r"has the logical volume .* open"):
            await versions.restore(sequence, 0)
    commands.run(["mkswap", lvm_host.device, "1024"], DEADLINE)
    with pytest.raises(VmConflictError, match="signature of swap"):
        await versions.restore(sequence, 0)
    assert "zero" not in (await client.inspect(lvm_host.device)).remedy
    commands.run(["wipefs", "--all", "--types", "swap", lvm_host.device], DEADLINE)

    with open_san(san.directory) as other:
        stranger = other.add_host()
        shutil.copytree(lvm_host.directory / "metadata", stranger.directory / "metadata")
        with pytest.raises(GroupAbsentError):
            await VersionsClient(stranger.client(), lvm_group).restore(sequence, 0)
        assert other.file.stat().st_blocks == 0
    await versions.restore(sequence, 0)
    assert len(assert_lvm_approves(san, 2).volumes) == 1

    await client.label_group(lvm_group, {"owner": "new"})
    with pytest.raises(VmConflictError, match="back to its former node or cluster"):
        await versions.restore(sequence, 0)


async def test_a_wiped_volume_that_another_host_has_revived_is_wiped_again(
    san: San, lvm_host: LvmHost, lvm_group: str
) -> None:
    async def free_and_wipe() -> None:
        await wiper.retag(lvm_group, {}, [name], "wiper")
        assert await wiper.wipe(lvm_group, name, "wiper") == 0

    client, wiper = lvm_host.client(), san.add_host().client()
    name = (await client.create(lvm_group, 1, {})).name
    sequence = (await client.state(lvm_group)).sequence
    await free_and_wipe()
    wiping._distrust(progress := lvm_host.directory / "wiped" / lvm_group, lvm_host.device)
    (progress / name).write_text("1")
    await VersionsClient(client, lvm_group).restore(sequence, 0)
    assert [path.name for path in progress.glob("*")] == [wiping._DISTRUST]
    [path] = await client.map(lvm_group, [name])
    write(path, 0, SECRET)
    await client.unmap(lvm_group, [name])
    assert san.holds(SECRET)
    await free_and_wipe()
    assert not san.holds(SECRET)


async def test_a_second_area_that_is_damaged_or_ahead_follows_the_first(
    san: San, lvm_host: LvmHost, lvm_group: str
) -> None:
    client, versions = lvm_host.client(), VersionsClient(lvm_host.client(), lvm_group)
    empty = LunReader(san).metadata
    write(lvm_host.device, empty.second_area.offset, bytes(4096))
    assert (await versions.examine()).second_area == "damaged"
    assert (await versions.restore(empty.sequence, 0)).sequence == empty.sequence
    assert (await versions.examine()).second_area == "intact"

    # As if the commit had failed in the first area alone.
    await client.create(lvm_group, 1, {"name": "lost"})
    with open(lvm_host.device, "r+b", 0) as device:
        area_writes.write_area(device.fileno(), area_writes.first_area(empty), empty.text)
    kept = await client.create(lvm_group, 1, {"name": "kept"})
    assert [*assert_lvm_approves(san, 2).volumes] == [kept.name]


@pytest.mark.parametrize("more_bytes", [8 * MIB, GIB + MIB])
async def test_growth_moves_the_second_area_and_leaves_no_text_in_the_extents(
    san: San, lvm_host: LvmHost, lvm_group: str, more_bytes: int
) -> None:
    client, versions = lvm_host.client(), VersionsClient(lvm_host.client(), lvm_group)
    await client.create(lvm_group, 1, {})
    before = LunReader(san).metadata
    san.grow(64 * GIB + more_bytes)
    zero_start(lvm_host.device)
    assert (await versions.examine()).on_device.sequence == before.sequence
    growable = (await versions.restore(before.sequence, 0)).growable_bytes

    assert (await client.grow_group(lvm_group)).growable_bytes == 0
    after = assert_lvm_approves(san, 2)
    assert after.offset_of(after.extent_count) - before.offset_of(before.extent_count) == growable
    assert growable >= more_bytes - MIB
    with san.file.open("rb") as lun:
        former = before.second_area.offset
        assert not any(os.pread(lun.fileno(), 8 * MIB, former))
        assert (
            physical_volume.surviving(lun.fileno(), 64 * GIB + more_bytes).second_area
            == after.second_area
        )

    await versions.restore(before.sequence, 0)
    assert assert_lvm_approves(san, 2).second_area == after.second_area


async def test_the_archive_is_bounded_and_knows_of_a_version_that_it_could_not_save(
    san: San, lvm_host: LvmHost, lvm_group: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def version(sequence: int, noise_bytes: int = 0) -> Metadata:
        return found._replace(sequence=sequence, text=found.text + os.urandom(noise_bytes).hex())

    found, device = LunReader(san).metadata, Devices().resolve(lvm_host.device)
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1M", "tmpfs", disk], check=True)  # noqa: ASYNC221
    try:
        saved = archive.Archive(disk / "group")
        for sequence in range(1, 61):
            saved.note(version(sequence), device)
        archive.Archive(saved.directory).note(version(60), device)
        assert [one.sequence for one in saved.entries()] == [*range(60, 10, -1)]

        large = version(61, MIB)
        saved.note(large, device)
        assert "No space left" in saved.failure
        restarted = archive.Archive(saved.directory)
        assert (restarted.last_sequence(), restarted.last_head().sequence) == (61, 60)

        monkeypatch.setattr(archive, "MAX_BYTES", 1)
        saved.note(version(62), device)
        assert ([one.sequence for one in saved.entries()], saved.failure) == ([62], "")
    finally:
        subprocess.run(["umount", disk], check=True)  # noqa: ASYNC221


@pytest.mark.parametrize("lost", ["start", "label and end", "nothing"])
async def test_a_restore_that_dies_at_any_write_leaves_a_version_on_the_device(
    san: San, lvm_host: LvmHost, lvm_group: str, monkeypatch: pytest.MonkeyPatch, lost: str
) -> None:
    def write_or_tear(descriptor: int, offset: int, data: bytes) -> None:
        is_last = next(writes) == last
        whole(descriptor, offset, b"torn" if is_last else data)
        if is_last:
            raise InterruptedError

    await lvm_host.client().create(lvm_group, 1, {})
    found, device = LunReader(san).metadata, Devices().resolve(lvm_host.device)
    whole, text = area_writes._write, metadata.with_settings(found, seqno=9)
    for last in itertools.count():  # noqa: B007 - write_or_tear reads it
        restoring._write(device, found, found.text)
        if lost == "start":
            zero_start(lvm_host.device)
        elif lost != "nothing":
            for offset in 0, found.second_area.offset:
                write(lvm_host.device, offset, bytes(4096))
        writes = itertools.count()
        with monkeypatch.context() as patch, contextlib.suppress(VmUnavailableError):
            patch.setattr(area_writes, "_write", write_or_tear)
            restoring._write(device, found, text)
            break
        with san.file.open("rb") as lun:
            assert physical_volume.surviving(lun.fileno(), device.size_bytes).views == found.views
    assert last >= 5
    assert assert_lvm_approves(san, 2).sequence == 9
