"""Guests follow a LUN that returns under another device number.

tests/lab/guest/san_mappings.py shows the same on the device mapper.
"""

import contextlib
import os
from unittest.mock import AsyncMock

import pytest
import trio

from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.storage.lvm import moved_luns
from novacron.orchestration.vms.stalled_guests import PoolGuests
from novacron.vm.storage.lvm import index, remapping
from tests.orchestration.qemu_host import create, state, until
from tests.orchestration.storage.lvm.nodes import add_pool, lun_with_hosts, san_cluster
from tests.orchestration.storage.lvm.test_fencing import (
    is_proved,
    refuse_writes,
    runs,
    writing_guest,
)
from tests.vm.storage.lvm.service import loop_devices
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow


async def add_second_device(lvm_host):
    """The service keeps to the first one for as long as that exists."""
    (link := lvm_host.directory / "again").hardlink_to(lvm_host.directory / "lun")
    await trio.to_thread.run_sync(lvm_host.also_see, loop_devices.attach(link))


async def wait_outdated(group, is_outdated):
    with trio.fail_after(DEADLINE):
        while bool(await remapping.find_outdated(group)) != is_outdated:
            await trio.sleep(0.1)


@pytest.mark.parametrize("is_by_operator", [False, True])
@pytest.mark.usefixtures("real_firmware")
async def test_a_paused_guest_is_resumed_on_the_new_device(
    host, tmp_path, monkeypatch, is_by_operator
):
    monkeypatch.setattr(moved_luns.MovedLuns, "_running_vms", lambda *arguments: [])
    if is_by_operator:
        monkeypatch.setattr(PoolGuests, "resume", AsyncMock())
    with lun_with_hosts(tmp_path / "lun", "a") as (_, hosts), contextlib.ExitStack() as stack:
        stack.callback(host.end)
        async with host.running(lvm_service=str(hosts["a"].socket)) as parts:
            await add_pool(parts, hosts["a"])
            await add_second_device(hosts["a"])
            vm, device = await writing_guest(parts)
            group, guest = parts.lvm.saved.groups["san"], parts.power.state(vm.id).guest
            stack.callback(os.close, descriptor := os.open(device, os.O_RDONLY))
            stack.callback(refuse_writes, descriptor, False)
            mapping, reload, mended = device.name, remapping.reload, trio.Event()

            async def reload_and_mend(*arguments):
                """A loop device knows nothing of the LUN's device, so the test does its part."""
                was_outdated = mapping in [lv.name for lv in await remapping.find_outdated(group)]
                await reload(*arguments)
                if was_outdated and not await remapping.find_outdated(group):
                    refuse_writes(descriptor, False)
                    mended.set()

            monkeypatch.setattr(remapping, "reload", reload_and_mend)
            refuse_writes(descriptor, True)
            await until(lambda: guest.has_disk_error, "the pause")
            loop_devices.detach(hosts["a"].device)
            if is_by_operator:
                await wait_outdated(group, True)
                await parts.vms.resume(OfVm(vm="plain"))
            await until(mended.is_set, "the reload")
            await until(lambda: state(parts, "plain")["state"] == "running", "the resumption")


async def test_a_shared_pool_reloads_a_mapping_only_with_a_quorum(
    new_data_directory, tmp_path, monkeypatch
):
    monkeypatch.setattr(moved_luns, "POLL_SECONDS", 0.5)
    refusals = []
    monkeypatch.setattr(moved_luns, "report_error", lambda error, _: refusals.append(error.why))
    async with san_cluster("ab", new_data_directory, tmp_path, failover=True) as cluster:
        a, b = cluster.members
        await is_proved(a, b)
        await add_second_device(b.lvm_host)
        await create(b.parts, "db", pool="san")
        group = b.parts.lvm.saved.groups["san"]
        b.has_quorum = False
        loop_devices.detach(b.lvm_host.device)
        await until(lambda: "this node cannot reach a quorum" in refusals, "the refusal")
        outdated = await remapping.find_outdated(group)
        disks = [lv for lv in outdated if index.vm_of(lv)]
        assert disks
        # As a header's read or a backup does. The LVs of no VM follow, since they fence nobody.
        async with group.opened(outdated, claim=False):
            assert await remapping.find_outdated(group) == disks
        b.has_quorum = True
        await wait_outdated(group, False)
        assert runs(b, "db")
