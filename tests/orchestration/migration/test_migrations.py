"""Machines move between hosts, and wherever a move is cut, one host runs the machine and never two."""

import contextlib
import os
import re
import signal

import pytest
import trio

from novacron.errors import NetworkError
from novacron.orchestration.availability.drains.requests import DrainNode
from novacron.orchestration.frame.requests import CreateVm, EditVm, OfVm
from novacron.orchestration.migration import (
    incoming,
    outgoing,
    takeover,
)
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.requests import DeleteSnapshot, ResizeDisk, TakeSnapshot
from novacron.vm.errors import VmConflictError, VmError, VmUnavailableError
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.qemu_host import (
    MIB,
    boot_with_disk,
    create,
    ended,
    failure,
    layers,
    shell,
    state,
    submit,
    until,
)
from tests.sampling import share
from tests.vm_names import vm_named
from tests.waiting import DEADLINE


async def move(parts, to, **more):
    return await ended(
        parts, await parts.migration.migrate(MigrateVm(vm="web", to=to, **more), "test")
    )


async def runs(parts):
    """Whether the guest runs there, by what its QEMU says."""
    for guest in parts.power.all_guests():
        with contextlib.suppress(VmError):
            if (await guest.execute("query-status"))["running"]:
                return True
    return False


def nothing_is_left(parts):
    """Of a machine that is not here: no record, process, disk or socket."""
    return not (
        parts.inventory.vms
        or parts.power.all_guests()
        or any(parts.pools.get("local").vms.iterdir())
        or any((parts.hypervisor.directory("x").parent).glob("*-*"))
    )


async def test_a_guest_that_writes_all_the_time_loses_nothing(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot_with_disk(a)
        await shell(a, "memory fill 32; memory dirty 2000")
        here, there, name = a, b, "b"
        for number in share(range(20), 10):
            await shell(here, f"echo {number} | tee /mnt/file >/tmp/file; sync")
            result = await move(here, name)
            assert result["downtime_seconds"] > 0
            here, there, name = there, here, "a" if name == "b" else "b"
            said = await shell(here, "cat /tmp/file /mnt/file; memory check")
            assert said.split()[:3] == [str(number), str(number), "good"]
            assert nothing_is_left(there)
        assert layers(here) == ["root"]


@pytest.mark.slow
async def test_one_that_does_not_run_moves_and_one_is_shut_down_for_it(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", start=False)
        await move(a, "b")
        assert state(b, "web")["state"] == "stopped"
        await boot_with_disk(a, "db")
        await shell(a, "echo kept >/mnt/file", "db")
        wanted = MigrateVm(vm="db", to="b", offline=True)
        await ended(a, await a.migration.migrate(wanted, "test"))
        await until(lambda: state(b, "db")["state"] in ("running", "starting"), "its start")
        assert nothing_is_left(a)


async def test_what_cannot_go_is_refused_at_once_and_says_why(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        wanted = MigrateVm(vm="web", to="b")
        with pytest.raises(NetworkError):
            await a.migration.migrate(MigrateVm(vm="web", to="c"), "test")
        await b.admission.cordon.set("new disks")
        with pytest.raises(VmConflictError, match="new disks"):
            await a.migration.migrate(wanted, "test")
        await b.admission.cordon.lift()
        b.hypervisor.accelerator = b.hypervisor.accelerator._replace(name="kvm")
        with pytest.raises(VmUnavailableError, match="--offline"):
            await a.migration.migrate(wanted, "test")
        b.hypervisor.accelerator = None
        assert await runs(a)
        assert not b.tasks.list("active")


@pytest.mark.slow
async def test_what_lies_in_a_pool_that_both_mount_stays_there(hosts, tmp_path):
    for host in hosts:
        host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot_with_disk(a, pool="team")
        await shell(a, "echo kept >/mnt/file; sync")
        files = sorted(path.name for path in tmp_path.glob("machines/*/*"))
        await move(a, "b")
        assert await shell(b, "echo 3 >/proc/sys/vm/drop_caches; cat /mnt/file") == "kept"
        await b.admission.cordon.set("")
        task = await b.migration.migrate(MigrateVm(vm="web", to="a"), "test")
        await until(lambda: a.inventory.vms, "its arrival")
        await b.tasks.cancel(task.id)
        await until(lambda: not a.inventory.vms, "the end of its arrival")
        assert sorted(path.name for path in tmp_path.glob("machines/*/*")) == files
        await move(b, "a", offline=True)
        await until(lambda: a.power.all_guests(), "its start")
        assert sorted(path.name for path in tmp_path.glob("machines/*/*")) == files


async def test_a_paused_machine_stays_paused(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        await a.vms.pause(OfVm(vm="web"))
        await move(a, "b")
        assert state(b, "web")["state"] == "paused"
        await b.vms.resume(OfVm(vm="web"))
        assert await runs(b)


async def test_a_paused_machine_can_change_its_shared_disk_where_it_arrives(hosts, tmp_path):
    """QEMU 10 leaves such a disk inactive until the guest runs, unless the node activates it."""
    for host in hosts:
        host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", pool="team")
        await a.vms.pause(OfVm(vm="web"))
        await move(a, "b")
        [guest] = b.power.all_guests()
        resize = ResizeDisk(vm="web", disk="root", size_bytes=2 * MIB)
        await ended(b, await b.disks.resize(resize, "test"))
        assert (await guest.execute("query-status"))["status"] == "paused"
        await move(b, "a")
        await a.vms.resume(OfVm(vm="web"))
        assert await runs(a)


async def test_one_that_is_cancelled_stays_and_can_move_afterwards(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        await until(lambda: b.inventory.vms, "its arrival")
        await a.tasks.cancel(task.id)
        assert await runs(a)
        await until(lambda: nothing_is_left(b), "the end of what was prepared")
        for parts in (a, b):
            # What the move switched on in QEMU is in nobody's way.
            await ended(
                parts, await parts.snapshots.create(TakeSnapshot(vm="web", name="x"), "test")
            )
            gone = DeleteSnapshot(vm="web", snapshot="x")
            await ended(parts, await parts.snapshots.delete(gone, "test"))
            assert await runs(parts)
            if parts is a:
                await move(a, "b")


async def test_edits_that_wait_for_the_next_start_move_along(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", cpus=1)
        await a.vms.edit(EditVm(vm="web", cpus=2))
        await move(a, "b")
        machine = vm_named(b.inventory, "web")
        assert (machine.cpus, machine.restart_needed) == (2, True)
        assert (await b.hypervisor.hardware(machine)).cpus == 1


@pytest.mark.slow
async def test_a_node_that_dies_right_behind_the_arrival_finds_the_guest_running(
    hosts, monkeypatch
):
    async def hang(guest):
        await trio.sleep_forever()

    async with hosts[0].running() as a:
        async with hosts[1].running() as b:
            await create(a, "web")
            with monkeypatch.context() as patched:
                patched.setattr(takeover.migration, "announce_self", hang)
                task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
                with trio.fail_after(DEADLINE):
                    while not await runs(b):
                        await trio.sleep(0.02)
                # The old node asks again, and hears that the machine has arrived.
                await a.tasks.cancel(task.id)
                await until(lambda: not a.tasks.list("active"), "the end of all tasks")
                [guest] = b.power.all_guests()
        async with hosts[1].running() as b:
            await until(lambda: not b.tasks.list("active"), "the end of all tasks")
            assert b.power.state(guest.id).guest.process == guest.process
            assert await runs(b)
            assert nothing_is_left(a)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["vm.offer", "vm.prepare", "vm.take"])
@pytest.mark.parametrize("lost", ["request", "answer"])
async def test_a_line_that_breaks_leaves_one_that_runs(hosts, monkeypatch, method, lost):
    monkeypatch.setattr(incoming, "PEER_TIMEOUT_SECONDS", 1.0)
    board = hosts[0].peers.board
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        wanted = MigrateVm(vm="web", to="b")
        task = await a.migration.migrate(wanted, "test")
        board.cut = (method, lost)
        await failure(a, task)
        # Where the other may have it, nobody runs it here, and nobody can.
        assert not (await runs(a) and await runs(b))
        if method == "vm.take":
            assert not await runs(a)
            with pytest.raises(VmConflictError, match="running on b"):
                await a.vms.resume(OfVm(vm="web"))
        else:
            assert await runs(a)
        board.mend()
        with trio.fail_after(DEADLINE):
            while a.tasks.list("active") or b.tasks.list("active"):
                await trio.sleep(0.05)
        there = method == "vm.take" and lost == "answer"
        assert (await runs(a), await runs(b)) == (not there, there)
        assert nothing_is_left(a if there else b)
        here, name = (b, "a") if there else (a, "b")
        await move(here, name)


@pytest.mark.slow
async def test_a_node_that_is_gone_for_good_is_not_waited_for(hosts):
    board = hosts[0].peers.board
    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "web")
        task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        board.cut = ("vm.take", "request")
        await failure(a, task)
        with pytest.raises(VmConflictError, match="may already be running on b"):
            await a.vms.resume(OfVm(vm="web"))
        [settling] = a.tasks.list("active")
        await until(
            lambda: "for b to report" in a.tasks.view(settling["id"])["progress"]["text"],
            "a question",
        )
        await a.tasks.cancel(settling["id"])
        assert await runs(a)


@pytest.mark.slow
async def test_a_guest_that_does_not_shut_down_runs_on(hosts, monkeypatch):
    monkeypatch.setattr(outgoing, "SHUTDOWN_SECONDS", 0.5)
    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "web")
        error = await failure(
            a, await a.migration.migrate(MigrateVm(vm="web", to="b", offline=True), "test")
        )
        assert error["code"] == "vm.unresponsive"
        assert re.search(r"web .*shut down", error["what"])
        assert await runs(a)


@pytest.mark.slow
@pytest.mark.parametrize("dies", ["source", "destination"])
@pytest.mark.parametrize("method", ["vm.prepare", "vm.take"])
@pytest.mark.parametrize("lost", ["request", "answer"])
async def test_a_node_that_dies_leaves_one_that_runs(hosts, monkeypatch, dies, method, lost):
    monkeypatch.setattr(incoming, "PEER_TIMEOUT_SECONDS", 1.0)
    board = hosts[0].peers.board
    number = 0 if dies == "source" else 1
    async with contextlib.AsyncExitStack() as stack:
        alive = await stack.enter_async_context(hosts[1 - number].running())
        async with hosts[number].running() as dying:
            a = dying if number == 0 else alive
            await create(a, "web")
            await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
            board.cut = (method, lost)
            with trio.fail_after(DEADLINE):
                await board.broke.wait()
        # It is gone, and its QEMUs run on.
        await trio.sleep(0.2)
        board.mend()
        back = await stack.enter_async_context(hosts[number].running())
        a, b = (back, alive) if number == 0 else (alive, back)
        with trio.fail_after(DEADLINE):
            while (
                a.tasks.list("active")
                or b.tasks.list("active")
                or (await runs(a)) == (await runs(b))
            ):
                assert not (await runs(a) and await runs(b))
                await trio.sleep(0.05)
        assert nothing_is_left(a if await runs(b) else b)


@pytest.mark.slow
@pytest.mark.parametrize("dies", ["source", "destination"])
async def test_a_qemu_that_dies_ends_the_move(hosts, monkeypatch, dies):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web", restart="on-failure")
        task = await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        await until(lambda: b.power.all_guests(), "a QEMU that waits")
        victim = next(iter((a if dies == "source" else b).power.all_guests()))
        os.kill(victim.process.pid, signal.SIGKILL)
        await failure(a, task)
        with trio.fail_after(DEADLINE):
            while not await runs(a):
                await trio.sleep(0.05)
        await until(lambda: nothing_is_left(b), "the end of what was prepared")


async def test_a_drained_node_gets_its_machines_back(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        await create(a, "db", start=False)
        await create(b, "own")
        plan, _ = await a.drains.plan(DrainNode())
        assert [(one["vm"], one["node"]) for one in plan["moves"]] == [("web", "b"), ("db", "b")]
        result = await ended(a, await a.drains.drain(DrainNode(reason="new disks"), "test"))
        assert result == {"moved": ["web", "db"]}
        assert nothing_is_left(a)
        with pytest.raises(VmConflictError, match="new disks"):
            await submit(a, CreateVm(name="new", disk_bytes=MIB))
        result = await ended(a, await a.drains.undrain("test"))
        assert result == {"returned": ["db", "web"], "stayed": []}
        assert {vm["name"]: vm["state"] for vm in a.vms.list()}.keys() == {"web", "db"}
        assert [vm["name"] for vm in b.vms.list()] == ["own"]


async def test_what_cannot_leave_a_drained_node_is_named(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        limit, b.admission.capacity.cpu_limit = b.admission.capacity.cpu_limit, 0
        error = await failure(a, await a.drains.drain(DrainNode(), "test"))
        assert "1 of 1" in error["what"]
        assert re.search(r"b: web .*too large", error["why"])
        b.admission.capacity.cpu_limit = limit
        await ended(a, await a.drains.drain(DrainNode(to="b"), "test"))
        assert nothing_is_left(a)
