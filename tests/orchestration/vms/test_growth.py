"""`vm edit` of the size of a running VM, with real QEMUs."""

from unittest.mock import AsyncMock

import pytest
import trio

from novacron.orchestration.frame.requests import EditVm, OfVm, RestartVm
from novacron.orchestration.vms import growth
from novacron.orchestration.vms.growth_report import UNCONFIRMED
from novacron.units import GIB, MIB
from novacron.vm import hypervisor
from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.onlining import Online
from tests.orchestration.dying_node import die_in_task
from tests.orchestration.qemu_host import (
    answering,
    boot,
    create,
    do,
    restore,
    shell,
    state,
    take,
    until,
)
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

MAXIMA = {"max_cpus": 4, "max_memory_bytes": GIB}
ROOMY = {"cpu_overcommit": 16.0}


async def edit(parts, **changes):
    return await parts.vms.edit(EditVm(vm="web", **changes))


def guest_of(parts):
    return parts.power.state(vm_named(parts.inventory, "web").id).guest


async def size(parts):
    """Return the vCPUs and MiB that QEMU has, on which the record and the capacity must agree."""
    guest = guest_of(parts)
    await guest.wait_connected(60)
    memory = await guest.execute("query-memory-size-summary")
    memory_bytes = (memory["base-memory"] + memory.get("plugged-memory", 0)) // MIB * MIB
    found = len(await guest.execute("query-cpus-fast")), memory_bytes
    hardware = await parts.hypervisor.hardware(vm_named(parts.inventory, "web"))
    committed = parts.admission.view(parts.power.running())
    assert (hardware.cpus, hardware.memory_bytes) == found
    spec = vm_named(parts.inventory, "web")
    assert committed["cpus_committed"] == max(found[0], spec.cpus)
    assert committed["memory_committed_bytes"] == max(found[1], spec.memory_bytes)
    assert len(await guest.execute("query-memdev")) == 1 + len(hardware.dimms)
    return found[0], found[1] // MIB


@pytest.mark.parametrize(
    "hardware",
    [{}, {"chipset": "q35", "cpu_model": "Westmere,+movbe", "max_memory_bytes": 2048 * GIB}],
    ids=["i440fx", "wide-q35"],
)
async def test_a_vm_grows_at_once_and_boots_with_its_new_size(host, hardware):
    async with host.running(**ROOMY) as parts:
        await create(parts, "web", **MAXIMA | hardware)
        pid = guest_of(parts).process.pid
        shown = await edit(parts, cpus=3, memory_bytes=320 * MIB)
        assert (await size(parts), guest_of(parts).process.pid) == ((3, 320), pid)
        assert (shown["restart_needed"], shown["growth"]["pending"]) == (False, [])
        grown = shown["grown"]
        assert (grown["added_cpus"], grown["added_memory_bytes"]) == (2, 256 * MIB)
        assert (grown["online_cpus"], grown["online_memory_bytes"]) == (None, None)
        assert "no guest agent" in grown["guest_advice"]
        assert "`chcpu -e 1-2` and `chmem -e 256M`" in grown["guest_advice"]

        await take(parts, "grown", memory=True)
        await edit(parts, memory_bytes=448 * MIB)
        await restore(parts, "grown")
        await until(lambda: not parts.tasks.list("active"), "the clean-up")
        assert await size(parts) == (3, 320)
        await edit(parts, cpus=4, memory_bytes=576 * MIB)
        assert await size(parts) == (4, 576)

        await do(parts, parts.commands.restart, RestartVm(vm="web", force=True))
        assert await size(parts) == (4, 576)
        assert await guest_of(parts).execute("query-memory-devices") == []


async def test_what_cannot_be_plugged_waits_and_says_why(host):
    async with host.running(**ROOMY) as parts:
        await create(parts, "web", memory_bytes=128 * MIB, **MAXIMA)
        shown = await edit(parts, cpus=2, memory_bytes=64 * MIB)
        assert (await size(parts), shown["restart_needed"]) == ((2, 128), True)
        assert ["cannot lose memory" in one for one in shown["growth"]["pending"]] == [True]
        assert state(parts, "web")["running_memory_bytes"] == 128 * MIB

        # The maxima of the start count, not those of the spec.
        shown = await edit(parts, cpus=5, max_cpus=8, memory_bytes=256 * MIB)
        assert await size(parts) == (2, 256)
        assert ["maximum of 4 vCPUs" in one for one in shown["growth"]["pending"]] == [True]
        assert (await edit(parts, cpus=3))["restart_needed"], "for the new maximum"
        assert not (await edit(parts, cpus=3, max_cpus=4))["restart_needed"]
        assert await size(parts) == (3, 256)

        with pytest.raises(VmInvalidError, match="maximum of 2 vCPUs"):
            await edit(parts, max_cpus=2)
        await edit(parts, max_cpus=0, max_memory_bytes=0)
        assert vm_named(parts.inventory, "web").model_dump()["spec_version"] < 9


async def test_a_vm_that_was_started_without_maxima_only_waits(host):
    async with host.running(**ROOMY) as parts:
        await create(parts, "web")
        assert (await edit(parts, cpus=2))["growth"] is None
        shown = await edit(parts, cpus=3, **MAXIMA)
        assert "started without --max-cpus" in shown["growth"]["pending"][0]
        assert (await size(parts), "grown" in shown) == ((1, 64), False)


async def test_a_growth_for_which_the_host_has_no_room_changes_nothing(host):
    async with host.running(**ROOMY) as parts:
        await create(parts, "web", **MAXIMA)
        await create(parts, "other")
        parts.admission.capacity.memory_limit_bytes, parts.admission.capacity.cpu_limit = (
            200 * MIB,
            3,
        )
        before = vm_named(parts.inventory, "web")
        for change in ({"memory_bytes": 192 * MIB}, {"cpus": 3}):
            with pytest.raises(VmCapacityError, match="not enough"):
                await edit(parts, **change)
        assert vm_named(parts.inventory, "web") == before
        assert (await edit(parts, cpus=2))["grown"]["added_cpus"] == 1


async def test_a_maximum_that_the_cpu_cannot_address_is_refused_before_a_restart(
    host, monkeypatch, tmp_path
):
    (cpuinfo := tmp_path / "cpuinfo").write_text("address sizes\t: 39 bits physical\n")
    monkeypatch.setattr(hypervisor, "CPUINFO_PATH", cpuinfo)
    async with host.running(**ROOMY) as parts:
        await create(parts, "web")
        kvm = parts.hypervisor.accelerator._replace(name="kvm")
        monkeypatch.setattr(parts.hypervisor, "accelerator", kvm)
        await edit(parts, max_memory_bytes=400 * GIB)
        with pytest.raises(VmCapacityError, match="40 physical address bits"):
            await edit(parts, max_memory_bytes=512 * GIB)
        assert vm_named(parts.inventory, "web").max_memory_bytes == 400 * GIB


async def test_a_refusal_of_qemu_leaves_the_truth_and_the_edit_can_be_repeated(host, monkeypatch):
    execute = Guest.execute

    async def with_bad_places(self, command, arguments=None, **options):
        if command == "device_add" and arguments["id"] in ("vcpu2", "dimm0"):
            arguments = arguments | {"slot" if "slot" in arguments else "core-id": 99}
        return await execute(self, command, arguments, **options)

    async with host.running(**ROOMY) as parts:
        await create(parts, "web", **MAXIMA)
        with monkeypatch.context() as patch:
            patch.setattr(Guest, "execute", with_bad_places)
            shown = await edit(parts, cpus=4, memory_bytes=192 * MIB)
        assert (await size(parts), shown["restart_needed"]) == ((2, 64), True)
        assert shown["grown"]["warning"].count("QEMU refused") == 2
        assert len(shown["growth"]["pending"]) == 2
        assert not (await edit(parts, cpus=4))["restart_needed"]
        assert await size(parts) == (4, 192)


async def test_growth_and_a_snapshot_exclude_each_other(host, monkeypatch):
    execute, reached, released = Guest.execute, trio.Event(), trio.Event()

    async def held(self, command, *arguments, **options):
        if command == "object-add":
            reached.set()
            await released.wait()
        return await execute(self, command, *arguments, **options)

    async with host.running(**ROOMY) as parts, trio.open_nursery() as nursery:
        await create(parts, "web", **MAXIMA)
        monkeypatch.setattr(Guest, "execute", held)
        nursery.start_soon(lambda: edit(parts, memory_bytes=192 * MIB))
        await reached.wait()
        nursery.start_soon(lambda: take(parts, "after", memory=True))
        await until(lambda: len(parts.tasks.list("active")) == 2, "the queueing of the snapshot")
        with pytest.raises(VmConflictError, match="busy"):
            await edit(parts, cpus=2)
        released.set()
        await until(lambda: not parts.tasks.list("active"), "the end of the tasks")
        assert vm_named(parts.inventory, "web").snapshots[0].hardware.dimms == (128 * MIB,)


async def test_the_limits_rise_before_the_guest_gets_anything(host, monkeypatch):
    async with host.running(**ROOMY) as parts:
        launcher, seen = parts.hypervisor.launcher, []
        monkeypatch.setattr(type(launcher), "is_service", True)
        await create(parts, "web", **MAXIMA)
        request = launcher._request

        async def noting(name, *fields, **options):
            if name in ("limit", "cpu_limit"):
                seen.append((name, fields[1], guest_of(parts).cpus, guest_of(parts).memory_bytes))
            return await request(name, *fields, **options)

        monkeypatch.setattr(launcher, "_request", noting)
        await edit(parts, cpus=4, memory_bytes=576 * MIB)
        assert ("cpu_limit", "700000 100000", 1, 64 * MIB) in seen
        limits = [int(limit) for name, limit, _, had in seen if (name, had) == ("limit", 64 * MIB)]
        assert limits[-1] - limits[0] > 512 * MIB


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["device_add", "object-add", "device_add#3"])
async def test_a_growth_is_finished_after_a_kill_of_the_node(host, moment):
    async with host.running(**ROOMY) as parts:
        vm = await create(parts, "web", **MAXIMA)
        await parts.inventory.update(vm.id, cpus=3, memory_bytes=192 * MIB, restart_needed=True)
    die_in_task(host, "vm.grow", moment, {"id": vm.id}, ROOMY)
    async with host.running(**ROOMY) as parts:
        await until(lambda: not parts.tasks.list("active"), "the end of the growth")
        assert await size(parts) == (3, 192)
        assert not state(parts, "web")["restart_needed"]


async def test_an_agent_is_asked_again_until_its_guest_has_noticed_everything(host, monkeypatch):
    reports = [Online(1, 64 * MIB, was_asked=True), Online(2, 64 * MIB, was_asked=True)]
    monkeypatch.setattr(growth, "AGENT_POLL_SECONDS", 0.05)
    monkeypatch.setattr(growth, "bring_online", asked := AsyncMock(side_effect=reports))
    monkeypatch.setattr(Guest, "has_agent", AsyncMock(return_value=True))
    async with host.running(**ROOMY) as parts:
        await create(parts, "web", **MAXIMA)
        assert (
            "not brought all of its vCPUs" in (await edit(parts, cpus=2))["grown"]["guest_advice"]
        )
        await until(lambda: not guest_of(parts).onlining_attempts, "the second request")
        assert asked.await_count == 2


async def online(parts):
    """Return the guest's own count of its vCPUs, and of its memory in blocks of 128 MiB."""
    blocks = "cat /sys/devices/system/memory/memory*/state | grep -c online"
    return tuple(map(int, (await shell(parts, f"nproc; {blocks}")).split()))


async def wait_for(parts, counts):
    with trio.fail_after(DEADLINE):
        while await online(parts) != counts:
            await trio.sleep(0.2)


@pytest.mark.slow
async def test_a_linux_guest_uses_what_it_gets_also_after_a_pause_and_its_own_reboot(
    host, monkeypatch
):
    monkeypatch.setattr(growth, "AGENT_POLL_SECONDS", 0.2)
    async with host.running(**ROOMY) as parts:
        await boot(parts, **MAXIMA)
        grown = (await edit(parts, cpus=2, memory_bytes=512 * MIB))["grown"]
        assert (grown["online_cpus"], grown["online_memory_bytes"]) == (2, 512 * MIB), grown
        assert (await online(parts), grown["guest_advice"]) == ((2, 4), "")

        await parts.vms.pause(OfVm(vm="web"))
        grown = (await edit(parts, cpus=3, memory_bytes=640 * MIB))["grown"]
        assert (await size(parts), grown["online_cpus"]) == ((3, 640), None)
        assert ("paused" in grown["guest_advice"], grown["failed"]) == (True, [UNCONFIRMED])
        await parts.vms.resume(OfVm(vm="web"))
        await wait_for(parts, (3, 5))

        await guest_of(parts).execute("system_reset")
        await answering(parts)
        await wait_for(parts, (3, 5))
        assert await size(parts) == (3, 640)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["offline", "online_movable"])
async def test_a_full_linux_guest_keeps_its_program(host, policy):
    async with host.running(**ROOMY) as parts:
        await boot(parts, max_memory_bytes=4 * GIB)
        await shell(parts, f"echo {policy} >/sys/devices/system/memory/auto_online_blocks")
        spare_mib = "$(awk '/MemAvailable/ { print int($2 / 1024) - 12 }' /proc/meminfo)"
        await shell(parts, f"memory fill {spare_mib} random")
        pid = await shell(parts, "pidof memory")
        shown = await edit(parts, memory_bytes=2304 * MIB)
        grown, now = shown["grown"], shown["growth"]
        assert (
            await shell(parts, "pidof memory; grep -w oom_kill /proc/vmstat")
            == f"{pid}\noom_kill 0"
        )
        assert (await shell(parts, "memory check")).startswith("good")
        assert grown["online_memory_bytes"] == now["memory_bytes"] > 256 * MIB, grown
        total_kib = int((await shell(parts, "grep MemTotal /proc/meminfo")).split()[1])
        assert now["usable_memory_bytes"] == total_kib * 1024 > now["plugged_memory_bytes"]
        if policy == "offline":
            assert (grown["failed"], now["memory_bytes"]) == ([], 2304 * MIB)
            assert now["free_memory_slots"] in (29, 30)
        else:
            assert "as movable" in grown["failed"][0]
            assert (shown["restart_needed"], now["free_memory_slots"]) == (True, 31)


async def test_a_silent_guest_gets_one_careful_step_for_each_edit(host):
    async with host.running(**ROOMY) as parts:
        await create(parts, "web", **MAXIMA)
        shown = await edit(parts, memory_bytes=960 * MIB)
        assert (await size(parts), shown["restart_needed"]) == ((1, 576), True)
        assert "stopped at 576 MiB of 960 MiB" in shown["grown"]["failed"][0]
        assert "waits for the next start" in shown["growth"]["pending"][0]
        shown = await edit(parts, memory_bytes=960 * MIB)
        assert (await size(parts), shown["grown"]["failed"]) == ((1, 960), [UNCONFIRMED])
        assert (await edit(parts, cpus=2))["grown"]["failed"] == []
