"""A VM that has grown while it ran migrates, and the pages of its DIMMs travel like all others."""

import os
from unittest.mock import AsyncMock

import pytest

from guest.build import APPEND
from novacron.orchestration.frame import spec_versions
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.migration.forecast import compressed_size
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.live import migration
from novacron.vm.qemu import ram_blocks
from novacron.vm.qemu.launcher import Launcher
from tests.orchestration.grown import MAXIMA, Size, grow, guest_of, read_dimm, real_size, write_dimm
from tests.orchestration.migration.test_migrations import move, runs
from tests.orchestration.qemu_host import MIB, boot, create, shell
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

DATA = os.urandom(4 * MIB)
AWAIT_MEMORY = "until [ $(awk '/MemTotal/ {print $2}' /proc/meminfo) -gt %d ]; do sleep 0.1; done"


async def test_a_writing_guest_grows_migrates_grows_again_and_loses_nothing(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        # Programs get movable memory first, so the data lies in the DIMMs.
        append = f"{APPEND} memhp_default_state=online_movable"
        await boot(a, memory_bytes=128 * MIB, append=append, **MAXIMA)
        await grow(a, 1, 256)
        await shell(a, AWAIT_MEMORY % (128 * 1024))
        await shell(a, "memory fill 16 random; memory dirty 2000 8")
        # Only on a slow link is every page cached for a delta.
        pages = (await move(a, "b", limit_bps=10 * MIB))["pages"]
        assert pages["changed_pages"] > 0
        assert pages["passed_bytes"] < 4 * MIB
        assert (await shell(b, "memory check")).startswith("good")

        # A DIMM that is larger than the main block, and that the guest writes to, aborts QEMU 10.
        await grow(b, 2, 512)
        await shell(b, AWAIT_MEMORY % (384 * 1024))
        await shell(b, "memory fill 160 random; memory dirty 2000 8")
        hosts[0].peers.lanes = False
        await move(b, "a")
        assert (await shell(a, "memory check")).startswith("good")
        assert await real_size(a) == Size(2, 128, (128, 256))


async def test_dimms_are_estimated_stay_sparse_and_are_built_in_after_a_restart(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        vm = await create(a, "web", **MAXIMA)
        await grow(a, 2, 64 + 128)
        await grow(a, 3, 64 + 128 + 256)
        await write_dimm(a, 0, DATA)
        await write_dimm(a, 1, DATA[::-1])
        used, packed = await a.hypervisor.estimate_memory(guest_of(a), compressed_size)
        assert len(DATA) < packed <= used < 48 * MIB

        pages = (await move(a, "b"))["pages"]
        assert pages["whole_pages"] * 4096 >= 2 * len(DATA) > 4 * pages["passed_bytes"]
        assert await real_size(b) == Size(3, 64, (128, 256))
        assert [await read_dimm(b, slot, len(DATA)) for slot in (0, 1)] == [DATA, DATA[::-1]]
        assert (await b.hypervisor.estimate_memory(guest_of(b), compressed_size))[0] < 48 * MIB

        await b.power.stop(vm, force=True, timeout_seconds=0)
        await b.power.start(vm_named(b.inventory, "web"))
        assert await real_size(b) == Size(3, 448)


async def test_a_write_that_qemu_misses_arrives_nevertheless(hosts, monkeypatch):
    send = migration.send

    async def send_and_write_unseen(*arguments):
        await send(*arguments)
        await write_dimm(a, 0, DATA[:5000])

    async def misses_writes(guest):
        return True

    monkeypatch.setattr(migration, "send", send_and_write_unseen)
    monkeypatch.setattr(ram_blocks, "misses_writes", misses_writes)
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", **MAXIMA)
        await grow(a, 1, 64 + 128)
        await move(a, "b")
        assert await read_dimm(b, 0, 5000) == DATA[:5000]


async def test_a_guest_whose_writes_would_abort_qemu_stays_paused_until_it_arrives(
    hosts, monkeypatch
):
    send, was_running = migration.send, []

    async def try_to_resume_and_send(*arguments):
        was_running.append(await runs(a))
        with pytest.raises(VmConflictError, match="cannot resume"):
            await a.vms.resume(OfVm(vm="web"))
        # As a controller does once a full pool has space again.
        with pytest.raises(VmConflictError, match="cannot resume"):
            await guest_of(a).resume()
        await send(*arguments)

    monkeypatch.setattr(ram_blocks, "_major_version", AsyncMock(return_value=10))
    monkeypatch.setattr(migration, "send", try_to_resume_and_send)
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", **MAXIMA)
        await grow(a, 1, 64 + 128)
        await write_dimm(a, 0, DATA)
        plan = await a.migration.dry_run(MigrateVm(vm="web", to="b", limit_bps=MIB))
        assert len(DATA) / MIB / 2 < plan["downtime_seconds"] <= plan["seconds"]
        assert plan["written_bytes_per_second"] is None
        await move(a, "b")
        assert (was_running, await runs(b)) == ([False], True)


async def test_a_guest_can_be_resumed_after_a_failed_migration_that_kept_it_paused(
    hosts, monkeypatch
):
    monkeypatch.setattr(ram_blocks, "_major_version", AsyncMock(return_value=10))
    monkeypatch.setattr(migration, "send", AsyncMock(side_effect=VmUnavailableError("link lost")))
    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "web", **MAXIMA)
        await grow(a, 1, 64 + 128)
        await a.vms.pause(OfVm(vm="web"))
        with pytest.raises(Exception, match="link lost"):
            await move(a, "b")
        assert not await runs(a)
        await a.vms.resume(OfVm(vm="web"))
        assert await runs(a)


async def test_dimms_migrate_to_and_from_a_host_that_forbids_access_to_qemu(hosts, monkeypatch):
    async def refuse(*_):
        raise VmUnavailableError("the VM launcher refused", why="Permission denied")

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", **MAXIMA)
        await grow(a, 1, 64 + 128)
        await write_dimm(a, 0, DATA)
        with monkeypatch.context() as patched:
            patched.setattr(Launcher, "open_proc_file", refuse)
            plan = await a.migration.dry_run(MigrateVm(vm="web", to="b"))
            is_paused = plan["written_bytes_per_second"] is None
            assert is_paused == await ram_blocks.misses_writes(guest_of(a))
            assert (await move(a, "b"))["pages"]["passed_bytes"] > len(DATA)
        assert await runs(b)
        assert (await move(b, "a"))["pages"]["passed_bytes"] < len(DATA)
        assert await runs(a)
        assert await read_dimm(a, 0, len(DATA)) == DATA


async def test_a_node_of_an_earlier_release_is_refused(hosts, monkeypatch):
    monkeypatch.setattr(spec_versions, "SPEC_VERSION", 8)
    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "web", **MAXIMA)
        await grow(a, 2, 64 + 128)
        with pytest.raises(spec_versions.SpecUnsupportedError) as refusal:
            await move(a, "b")
        assert "for --max-cpus, --max-memory" in refusal.value.why
        assert refusal.value.remedy.startswith("upgrade b")
        assert await runs(a)
