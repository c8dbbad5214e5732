"""The ConfigDrive and the password of a Windows VM, on real QEMUs."""

import contextlib
import os
from pathlib import Path

import pytest

from novacron.orchestration.frame.requests import CreateVm, EditVm, OfVm, StopVm
from novacron.orchestration.host.mixed_releases import MixedReleases
from novacron.orchestration.storage.images.requests import RebuildVm
from novacron.orchestration.storage.requests import CloneVm
from novacron.orchestration.vms import password_expiry
from novacron.orchestration.vms.password_expiry import MAX_SECONDS, QUIET_SECONDS, RunTime
from novacron.vm.archive.members import portable_spec
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from tests.orchestration.migration.test_migrations import move
from tests.orchestration.qemu_host import (
    MIB,
    bring,
    do,
    ended,
    restore,
    take,
    until,
)
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.orchestration.sharing import cluster_of
from tests.vm_names import vm_named

PASSWORD, OTHER = "Correct-Horse-7", "Battery-Staple-8"
SMALL = {"os": "windows", "firmware": "bios", "tpm": False, "display": "none", "cpus": 1}
START, STOP = OfVm(vm="web"), StopVm(vm="web", force=True)


@pytest.fixture
async def members(new_data_directory, tmp_path):
    (tmp_path / "blank").write_bytes(b"\x01" * 510 + b"\x55\xaa" + bytes(MIB - 512))
    async with cluster_of("ab", new_data_directory, tmp_path) as found:
        await bring(found[0].parts, "server", tmp_path / "blank", "disk")
        yield found


async def create(parts, **more):
    wanted = {"name": "web", "image": "server", "memory_bytes": 64 * MIB, "password": PASSWORD}
    started = await parts.vm_creation.create(
        CreateVm(**SMALL | wanted | more), "test", ANN, here=True
    )
    return await ended(parts, await parts.tasks.wait_ended(started["task"]["id"]))


def offered(parts, name="web"):
    """The passwords in the files that the VM's QEMU has open as its seed."""
    guest, content = parts.power.guest_of(vm_named(parts.inventory, name)), b""
    for descriptor in Path(f"/proc/{guest.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if "seed" in os.readlink(descriptor):
                content += descriptor.read_bytes()
    assert b"config-2" in content
    return [one for one in (PASSWORD, OTHER) if one.encode() in content]


def files_with_password(*folders):
    files = (one for folder in folders for one in folder.rglob("*") if one.is_file())
    return [one for one in files if PASSWORD.encode() in one.read_bytes()]


def test_the_first_boot_ends_after_a_quiet_hour_or_a_day():
    def run(time, seconds, *, reset_every=None, is_running=True):
        for second in range(10, int(seconds) + 1, 10):
            resets = time.resets + bool(reset_every and second % reset_every == 0)
            time = time.advanced(time.at + 10, resets, is_running=is_running)
        return time

    new = RunTime(0, 0)
    assert not run(new, QUIET_SECONDS - 10).is_over(0)
    assert run(new, QUIET_SECONDS).is_over(0)
    assert not run(new, 2 * MAX_SECONDS, is_running=False).is_over(0)
    assert not new.advanced(MAX_SECONDS, 0, is_running=True).is_over(0)
    rebooting = run(new, MAX_SECONDS / 2, reset_every=1800)
    assert not rebooting.is_over(0)
    assert rebooting.is_over(MAX_SECONDS / 2)


async def test_the_password_follows_the_vm_until_its_first_boot_is_over(
    members, tmp_path, monkeypatch
):
    a, b = (one.parts for one in members)
    await create(a)
    assert offered(a) == [PASSWORD]
    await do(a, a.commands.stop, STOP)
    await do(a, a.commands.start, START)
    await move(a, "b")
    await until(lambda: not b.tasks.all_busy())
    vm = vm_named(b.inventory, "web")
    guest = b.power.guest_of(vm)
    await guest.execute("system_reset")
    await until(lambda: guest.resets)
    await take(b, "early", memory=True)
    await restore(b, "early")
    assert offered(b) == [PASSWORD]
    assert (await b.vms.view(vm.id))["password_in_seed"]
    assert vm.password.sealed not in portable_spec(vm).model_dump_json()
    assert files_with_password(tmp_path, *(one.host.root for one in members)) == []

    monkeypatch.setattr(password_expiry, "QUIET_SECONDS", 0)
    b.vms.password_expiry.controller.enqueue(vm.id)
    await until(lambda: b.inventory.get(vm.id).password is None)
    assert offered(b) == []
    assert not (await b.vms.view(vm.id))["password_in_seed"]
    await take(b, "late", memory=True)
    await restore(b, "early")
    assert offered(b) == []
    await move(b, "a")
    assert offered(a) == []


async def test_a_clone_and_a_rebuild_get_their_own_password(members):
    parts = members[0].parts
    await create(parts, chipset="i440fx")
    result = await do(parts, parts.clones.clone, CloneVm(vm="web", name="plain", start=True))
    assert "random password" in result["warning"]
    assert offered(parts, "plain") == []
    await do(parts, parts.clones.clone, CloneVm(vm="web", name="own", start=True, password=OTHER))
    assert offered(parts, "own") == [OTHER]

    rebuild = {"vm": "web", "force": True, "timeout": 0}
    await do(parts, parts.rebuilds.rebuild, RebuildVm(**rebuild))
    assert offered(parts) == [PASSWORD]
    await parts.vms.edit(EditVm(vm="web", forget_password=True))
    assert offered(parts) == []
    await do(parts, parts.rebuilds.rebuild, RebuildVm(**rebuild, password=PASSWORD))
    assert offered(parts) == [PASSWORD]
    assert files_with_password(members[0].host.root) == []
    history = [parts.tasks.matching(one["id"])[0] for one in parts.tasks.list("ended")]
    assert {"vm.create", "vm.clone", "vm.rebuild"} <= {task.kind for task in history}
    assert [task.kind for task in history if "sealed" in task.model_dump_json()] == []


async def test_the_password_can_be_forgotten_although_the_stored_seed_is_missing(members):
    parts = members[0].parts
    await create(parts)
    [seed] = [disk for disk in vm_named(parts.inventory, "web").disks if disk.config_drive]
    parts.pools.get(seed.pool).path_of(seed.file).unlink()
    await parts.vms.edit(EditVm(vm="web", forget_password=True))
    assert offered(parts) == []


async def test_only_the_first_start_needs_the_key(members):
    parts = members[0].parts
    await create(parts, start=False)
    members[0].host.state.started_secrets.keys.held = {}
    vm = vm_named(parts.inventory, "web")
    with pytest.raises(VmUnavailableError, match="--forget-password"):
        await parts.power.start(vm)
    await parts.inventory.update(vm.id, password=vm.password.model_copy(update={"ran_seconds": 9}))
    await do(parts, parts.commands.start, START)
    assert offered(parts) == []


async def test_what_no_guest_would_read_is_refused_or_named(members, monkeypatch):
    parts = members[0].parts
    for more, cause in (
        ({"os": "linux"}, "only a Windows guest"),
        ({"image": None, "disk_bytes": MIB}, "the installer of Windows"),
        ({"os": "linux", "password": None, "user_data": "#ps1\nexit"}, "a script for Windows"),
    ):
        with pytest.raises(VmInvalidError, match=cause):
            await create(parts, **more)
    result = await create(parts, name="accounting-srv-01.corp", start=False)
    assert "call itself accounting-srv0," in result["warning"]

    async def has_older_node(self, version):
        return False

    with monkeypatch.context() as mixed:
        mixed.setattr(MixedReleases, "all_support", has_older_node)
        for more in ({}, {"password": None, "user_data": "#ps1\nexit"}):
            with pytest.raises(VmInvalidError, match="needs a ConfigDrive"):
                await create(parts, **more)
        assert "gets no SSH keys" in (await create(parts, password=None))["warning"]
    await take(parts, "old", memory=False)
    with pytest.raises(VmInvalidError, match="has no ConfigDrive"):
        await parts.clones.clone(CloneVm(vm="web", name="copy", password=PASSWORD), "test")

    request = RebuildVm(vm="web", force=True, timeout=0, password=PASSWORD, user_data="#ps1\nexit")
    await do(parts, parts.rebuilds.rebuild, request)
    assert offered(parts) == [PASSWORD]
    await restore(parts, "old")
    vm = vm_named(parts.inventory, "web")
    assert b"cidata" in parts.pools.get(vm.pool).path_of(vm.disks[-1].file).read_bytes()
