"""The fake launcher and QEMU do what the real ones do. Each case runs against both."""

from __future__ import annotations

import contextlib
import signal
from types import SimpleNamespace

import pytest
import trio

from novacron.pacing import clock
from novacron.units import GIB, MIB
from novacron.vm.devices import growth
from novacron.vm.errors import VmConflictError, VmError, VmNotFoundError, VmUnresponsiveError
from novacron.vm.live import migration, overlays
from novacron.vm.qemu.command_line import CPU_MODEL, MONITOR
from novacron.vm.qemu.features import query_guest_cpu
from novacron.vm.qemu.guards import Guard
from novacron.vm.qemu.qmp import QmpError, QmpMonitor
from novacron.vm.storage.directory.takeover_notices import notice_path
from tests.prerequisites import tmpfs
from tests.simulation.qemu.rigs import FakeRig, RealRig
from tests.simulation.world import simulate
from tests.vm.launching import nothing_left
from tests.waiting import DEADLINE, until

CASES = []
HOUR = 3600


def case(function):
    CASES.append(pytest.param(function, id=function.__name__))
    return function


async def status_of(guest):
    return (await guest.execute("query-status"))["status"]


async def migration_status_of(guest):
    return (await guest.execute("query-migrate"))["status"]


async def until_equal(query, *arguments, expected):
    with trio.move_on_after(DEADLINE):
        while await query(*arguments) != expected:
            await trio.sleep(0.01)
    assert await query(*arguments) == expected


async def freeze(node, guest):
    assert await node.launcher.set_watchdog([guest.id], clock.boot() + 0.1) == {guest.id}
    await until(lambda: guest.is_frozen)


@case
async def a_guest_writes_until_qemu_quits(rig):
    node = rig.one
    guest = await node.start(rig.vm)
    assert (guest.state, await status_of(guest)) == ("running", "running")
    assert (await node.hypervisor.find_all())[rig.vm.id] == guest.process
    assert await node.hypervisor.is_ours(guest.process)
    assert guest.process.pid in node.processes.usage([guest.process.pid])
    assert not await guest.has_agent()
    await rig.wait_for_writes()
    with pytest.raises(VmConflictError, match="already running"):
        await node.hypervisor.start(rig.vm, {})
    with pytest.raises(VmConflictError):
        await node.launcher.forget(guest.id)
    await guest.terminate()
    assert (await node.exit_status(guest), guest.shut_down) == ("exit 0", False)
    assert not guest.is_alive
    assert rig.vm.id not in await node.hypervisor.find_all()
    with pytest.raises(VmNotFoundError):
        await node.launcher.kill(guest.id, signal.SIGKILL)


@case
async def signals_end_qemu_with_their_status(rig):
    for number, status in ((signal.SIGKILL, "signal 9"), (signal.SIGTERM, "exit 0")):
        guest = await rig.one.start(rig.vm)
        await rig.one.launcher.kill(guest.id, number)
        assert await rig.one.exit_status(guest) == status


@case
async def the_probe_reports_the_cpu_that_a_guest_gets(rig):
    hypervisor = rig.one.hypervisor
    qemu, accelerator = await hypervisor.capabilities()
    assert CPU_MODEL in await hypervisor.cpu_models()
    probed = await hypervisor.cpu.probe(qemu, accelerator.name, qemu.machine_type, CPU_MODEL)
    assert "aes" in probed.features
    assert await query_guest_cpu(await rig.one.start(rig.vm), CPU_MODEL) == probed


@case
async def a_paused_guest_keeps_its_locks_and_writes_nothing(rig):
    guest = await rig.one.start(rig.vm, paused=True)
    assert await status_of(guest) == "prelaunch"
    await guest.resume()
    await rig.wait_for_writes()
    await guest.pause()
    assert (guest.state, await status_of(guest)) == ("paused", "paused")
    assert guest.stopped_at > guest.resumed_at
    await rig.check_no_writes()
    assert await rig.is_locked()
    await guest.resume()
    assert guest.state == "running"
    await rig.wait_for_writes()


@case
async def qemu_outlives_its_node_and_only_that_node_adopts_it(rig):
    before = await rig.one.start(rig.bound_vm)
    rig.one.end()
    await rig.wait_for_writes()
    node = await rig.start_node(0)
    guest = await node.adopt(rig.bound_vm)
    assert (guest.process, guest.state) == (before.process, "running")
    assert (await guest.disk_io()).is_direct
    assert await rig.two.hypervisor.find_own(guest.id) is None
    await guest.terminate()
    assert await node.exit_status(guest) == "exit 0"


@case
async def the_monitor_serves_one_client_at_a_time(rig):
    guest = await rig.one.start(rig.vm)
    with pytest.raises(VmUnresponsiveError):
        await QmpMonitor.open(rig.one.processes, guest.directory / MONITOR, print, 0.2)
    assert await status_of(guest) == "running"


@case
async def a_second_qemu_fails_on_the_locks_until_the_first_has_ended(rig):
    first = await rig.one.start(rig.bound_vm)
    await freeze(rig.one, first)
    assert await rig.two.exit_status(await rig.two.start(rig.vm)) == "exit 1"
    assert 'write" lock' in rig.two.hypervisor.last_error(rig.vm.id)
    await first.kill()
    await until_equal(rig.is_locked, expected=False)
    await rig.two.start(rig.vm)
    await rig.wait_for_writes()


@case
async def the_watchdog_freezes_qemu_without_its_node_until_it_is_renewed(rig):
    guest = await rig.one.start(rig.bound_vm)
    await rig.wait_for_writes()
    rig.one.end()
    for renewal in (clock.boot() + HOUR, None):
        await freeze(rig.one, guest)
        await rig.one.launcher.set_watchdog([guest.id], clock.boot() - 1)
        await rig.check_no_writes()
        assert guest.is_frozen
        await rig.one.launcher.set_watchdog([guest.id], renewal)
        await rig.wait_for_writes()
        assert not guest.is_frozen


@case
async def a_frozen_qemu_runs_the_commands_that_timed_out_when_it_thaws(rig):
    guest = await rig.one.start(rig.bound_vm)
    await freeze(rig.one, guest)
    with pytest.raises(VmUnresponsiveError):
        await guest.execute("stop", within=0.2)
    await rig.one.launcher.set_watchdog([guest.id], None)
    await until_equal(status_of, guest, expected="paused")


@case
async def a_launch_past_its_deadline_is_frozen_and_never_writes(rig):
    async def past():
        return clock.boot() - 1

    async def is_frozen():
        children = await rig.one.launcher.children()
        return any(rig.one.processes.is_frozen(one.pid) for one in children if one.id == rig.vm.id)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: rig.one.start(rig.bound_vm, deadline=past))
        await until_equal(is_frozen, expected=True)
        await rig.check_no_writes()
        nursery.cancel_scope.cancel()


@case
async def a_hung_launcher_freezes_nothing_and_serves_its_requests_later(rig):
    guest = await rig.one.start(rig.bound_vm)
    await rig.signal_launcher(signal.SIGSTOP)
    with trio.move_on_after(rig.seconds_for_writes) as waiting:
        await rig.one.launcher.set_watchdog([guest.id], clock.boot())
    assert waiting.cancelled_caught
    await rig.wait_for_writes()
    await rig.signal_launcher(signal.SIGCONT)
    await until(lambda: guest.is_frozen)


@case
async def a_bound_qemu_dies_with_the_launcher(rig):
    guest = await rig.one.start(rig.bound_vm)
    await rig.signal_launcher(signal.SIGKILL)
    assert await rig.one.exit_status(guest) == ""


@case
async def an_unbound_qemu_has_no_watchdog_and_outlives_the_launcher(rig):
    launcher, guest = rig.one.launcher, await rig.one.start(rig.vm)
    assert await launcher.set_watchdog([guest.id], clock.boot() - 1) == set()
    assert not await launcher.set_guard(guest.id, Guard((rig.pool,), 1))
    await rig.signal_launcher(signal.SIGKILL)
    await rig.wait_for_writes()
    assert guest.id not in [child.id for child in await launcher.children()]
    await guest.kill()
    await until(guest.ended.is_set)


@case
async def only_a_frozen_qemu_ends_on_the_notice_of_a_later_generation(rig):
    guest = await rig.one.start(rig.bound_vm, guard=Guard((rig.pool,), 2))
    same, later = (notice_path(rig.pool, guest.id, generation) for generation in (2, 3))
    same.parent.mkdir()
    same.parent.chmod(0o755)
    same.touch()
    await freeze(rig.one, guest)
    await rig.one.launcher.kill(guest.id, signal.SIGCONT)
    await trio.sleep(2 * rig.seconds_for_writes)
    assert guest.is_frozen
    await rig.one.launcher.set_watchdog([guest.id], None)
    later.touch()
    await rig.wait_for_writes()
    await rig.one.launcher.set_watchdog([guest.id], clock.boot())
    assert await rig.one.exit_status(guest) == "signal 9"


@case
async def a_full_pool_pauses_the_guest_until_it_is_resumed(rig):
    guest = await rig.one.start(rig.vm, paused=True)
    with rig.full_pool():
        await guest.resume()
        await until(lambda: guest.is_out_of_space)
        await until_equal(status_of, guest, expected="io-error")
        assert guest.why == "no space left for root"
        assert await guest.disk_errors.read_stopped_disks(guest.execute) == "root"
    await guest.resume()
    await rig.wait_for_writes()


async def migrate_until_switchover(rig, *, is_paused=False, defers_activation=False):
    source = await rig.one.start(rig.vm)
    await rig.wait_for_writes()
    if is_paused:
        await source.pause()
    destination = await rig.two.start(rig.vm, incoming=True)
    await copy_memory(rig, source, destination, defers_activation=defers_activation)
    return source, destination


async def copy_memory(rig, source, destination, *, defers_activation=False):
    assert await status_of(destination) == "inmigrate"
    await migration.enable_events(destination)
    if defers_activation:
        await migration.defer_activation(destination)
    near, far = rig.socket_pair()
    await migration.receive(destination, far.fileno())
    far.close_qemu_socket()
    near.set_backlog = lambda seconds: None
    near.page_counts = lambda: SimpleNamespace(made_batches=0, written_batches=0)
    limits = migration.MigrationLimits(downtime=60.0, limit_bps=0)
    await migration.prepare(source, limits)
    await migration.send(source, near, limits, lambda progress: None)


async def complete(source, destination):
    await migration.send_rest(source)
    for guest in (source, destination):
        await migration.wait_completed(guest)
    await until_equal(status_of, source, expected="postmigrate")
    await until_equal(status_of, destination, expected="paused")


@case
async def the_source_pauses_with_its_disks_before_the_switchover(rig):
    source, destination = await migrate_until_switchover(rig)
    assert (await status_of(source), source.state) == ("finish-migrate", "paused")
    assert await status_of(destination) == "inmigrate"
    with pytest.raises(QmpError, match="cont"):
        await source.execute("cont")
    with pytest.raises(QmpError):
        await migration.reset_capabilities(source)
    assert await rig.is_locked()
    await rig.check_no_writes()


@case
async def the_destination_takes_the_disks_on_arrival_and_waits_for_cont(rig):
    source, destination = await migrate_until_switchover(rig)
    await complete(source, destination)
    await rig.check_no_writes()
    with pytest.raises(QmpError, match="lock"):
        await source.execute("cont")
    await destination.resume()
    await rig.wait_for_writes()


@case
async def the_source_takes_the_disks_back_once_the_destination_has_ended(rig):
    source, destination = await migrate_until_switchover(rig)
    await complete(source, destination)
    await destination.kill()
    await until(destination.ended.is_set)
    await overlays.recover_guest(source)
    assert await status_of(source) == "paused"
    assert await rig.two.exit_status(await rig.two.start(rig.vm)) == "exit 1"
    await source.resume()
    await rig.wait_for_writes()


@case
async def with_deferred_activation_the_first_cont_gets_the_disks(rig):
    source, destination = await migrate_until_switchover(rig, defers_activation=True)
    await complete(source, destination)
    await source.resume()
    with pytest.raises(QmpError, match="lock"):
        await destination.execute("cont")
    await rig.wait_for_writes()


@case
async def the_source_shows_as_a_user_of_the_disks_until_it_ends_and_a_waiting_qemu_does_not(rig):
    source, destination = await migrate_until_switchover(rig, defers_activation=True)
    await complete(source, destination)
    assert await rig.is_locked()
    await source.kill()
    await until_equal(rig.is_locked, expected=False)
    await destination.resume()
    await rig.wait_for_writes()


@case
async def a_cancelled_source_resumes_by_itself_and_the_destination_exits(rig):
    source, destination = await migrate_until_switchover(rig)
    await source.execute("migrate_cancel")
    await rig.wait_for_writes()
    assert (await source.execute("query-migrate"))["status"] == "cancelled"
    assert await rig.two.exit_status(destination) == "exit 1"


@case
async def a_cancelled_source_that_was_paused_stays_so(rig):
    source, _ = await migrate_until_switchover(rig, is_paused=True)
    await source.execute("migrate_cancel")
    await until_equal(status_of, source, expected="postmigrate")
    await rig.check_no_writes()


@case
async def the_source_resumes_only_after_the_switchover_if_the_destination_has_died(rig):
    source, destination = await migrate_until_switchover(rig)
    await destination.kill()
    await until(destination.ended.is_set)
    await rig.check_no_writes()
    assert (await source.execute("query-migrate"))["status"] == "pre-switchover"
    await migration.send_rest(source)
    await rig.wait_for_writes()
    assert (await source.execute("query-migrate"))["status"] == "failed"
    assert await rig.is_locked()


@case
async def the_destination_exits_if_the_source_dies_before_the_switchover(rig):
    source, destination = await migrate_until_switchover(rig)
    await source.kill()
    assert await rig.two.exit_status(destination) == "exit 1"
    assert "load of migration failed" in rig.two.hypervisor.last_error(rig.vm.id)


DIMM_BYTES = 128 * MIB


async def plug_dimm(guest, slot, size_bytes=DIMM_BYTES):
    await guest.execute(
        "object-add", growth.dimm_ram_arguments(slot, size_bytes, noreserve=False, numa_node=None)
    )
    await guest.execute("device_add", growth.dimm_arguments(slot))


async def plug_vcpu(rig, guest, index):
    await guest.execute("device_add", growth.vcpu_arguments(rig.growing_vm, index))


async def plugged_into(guest):
    """Return the ids of the devices and backends, the vCPUs' cores, and the DIMMs' addresses."""
    names = set()
    for path in ("/machine/peripheral", "/objects"):
        names |= {one["name"] for one in await guest.execute("qom-list", {"path": path})}
    assert {"balloon0", "device-root"} <= names
    cores = [one["props"]["core-id"] for one in await guest.execute("query-cpus-fast")]
    places = await guest.execute("query-hotpluggable-cpus")
    assert len(places) == 3
    assert {one["props"]["core-id"] for one in places if "qom-path" in one} == {*cores}
    dimms = [one["data"] for one in await guest.execute("query-memory-devices")]
    summary = await guest.execute("query-memory-size-summary")
    assert summary["plugged-memory"] == sum(one["size"] for one in dimms)
    assert all(one["memdev"] == f"/objects/{one['id']}.ram" for one in dimms)
    return (
        sorted(name for name in names if name.startswith(("vcpu", "dimm"))),
        sorted(cores),
        {one["slot"]: one["addr"] - 4 * GIB for one in dimms},
    )


@case
async def vcpus_and_dimms_are_plugged_in_once_and_within_the_maxima(rig):
    guest = await rig.one.start(rig.growing_vm)
    await plug_vcpu(rig, guest, 1)
    await plug_dimm(guest, 0)
    for refused in (
        lambda: plug_vcpu(rig, guest, 1),
        lambda: plug_vcpu(rig, guest, 3),
        lambda: plug_dimm(guest, 0),
        lambda: plug_dimm(guest, 1, GIB),
        lambda: guest.execute("object-del", {"id": "dimm0.ram"}),
    ):
        with pytest.raises(QmpError):
            await refused()
    await guest.execute("object-del", {"id": "dimm1.ram"})
    assert await plugged_into(guest) == (["dimm0", "dimm0.ram", "vcpu1"], [0, 1], {0: 0})


@case
async def an_ejected_device_leaves_a_gap_which_the_next_dimm_fills(rig):
    guest = await rig.one.start(rig.growing_vm)
    await rig.wait_for_writes()
    for number in (0, 1):
        await plug_vcpu(rig, guest, number + 1)
        await plug_dimm(guest, number)
    await rig.eject(guest, "dimm0")
    await plug_dimm(guest, 2)
    # Last, since an emulating QEMU 7.2 crashes if its memory map changes after it has lost a vCPU.
    await rig.eject(guest, "vcpu1")
    names, cores, addresses = await plugged_into(guest)
    assert {"vcpu1", "dimm0"}.isdisjoint(names)
    assert (cores, addresses) == ([0, 2], {1: DIMM_BYTES, 2: 0})


async def grown_source(rig):
    source = await rig.one.start(rig.growing_vm)
    await rig.wait_for_writes()
    await plug_vcpu(rig, source, 1)
    await plug_dimm(source, 0)
    await source.pause()  # An emulated guest's writes to a DIMM would get lost.
    return source


@case
async def a_grown_guest_migrates_to_a_qemu_with_the_same_devices(rig):
    source = await grown_source(rig)
    grown = rig.growing_vm.hardware().with_plugged(cpus=1, memory_bytes=DIMM_BYTES)
    destination = await rig.two.start(rig.growing_vm.with_hardware(grown), incoming=True)
    await copy_memory(rig, source, destination)
    await complete(source, destination)
    assert await plugged_into(destination) == await plugged_into(source)


@case
async def a_destination_that_lacks_a_vcpu_or_a_dimm_exits(rig):
    source = await grown_source(rig)
    for part in ({"cpus": 1}, {"memory_bytes": DIMM_BYTES}):
        vm = rig.growing_vm.with_hardware(rig.growing_vm.hardware().with_plugged(**part))
        destination = await rig.two.start(vm, incoming=True)
        with pytest.raises(VmError, match="migration"):
            await copy_memory(rig, source, destination)
            await complete(source, destination)
        assert await rig.two.exit_status(destination) == "exit 1"
        assert "load of migration failed" in rig.two.hypervisor.last_error(rig.vm.id)
        await until_equal(migration_status_of, source, expected="failed")
        await trio.sleep(rig.seconds_for_writes)
        await source.resume()
        await source.pause()


@pytest.mark.parametrize("case", CASES)
def test_the_fake_qemu(case):
    async def scenario(world):
        await world.hosts[0].new_process("test").call(FakeRig(world).run, case)
        assert not world.storage.ledger.violations

    simulate(scenario, seed=1, nodes=2, voters=1, boot=False)


@pytest.mark.parametrize("case", CASES)
async def test_the_real_qemu(case, new_data_directory, tmp_path):
    with contextlib.ExitStack() as stack:
        pool = tmp_path / "pool"
        if case is a_full_pool_pauses_the_guest_until_it_is_resumed:
            stack.enter_context(tmpfs(pool, "64m"))
        else:
            pool.mkdir()
        directories = new_data_directory(), new_data_directory()
        for data in directories:
            stack.enter_context(nothing_left(data))
        await RealRig(directories, pool).run(case)
