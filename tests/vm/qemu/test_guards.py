"""The launcher kills a guarded process only after its last call, and on the notice of a takeover."""

from __future__ import annotations

import os
import signal
from functools import partial
from pathlib import Path

import pytest

from novacron.pacing import clock
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.guards import Guard
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.launch_attempts import check_not_ending, kill_stuck_launch
from novacron.vm.qemu.launcher import Child, Launcher
from novacron.vm.qemu.processes import Process
from tests.vm.qemu.guarded import (
    GENERATION,
    Guarded,
    helpers_of,
    holders_of_disk,
    hung,
    thread_states,
    until_true,
    wait_ended,
)
from tests.waiting import until


@pytest.fixture
def guarded(launcher: Launcher) -> Guarded:
    return Guarded(launcher)


def guest_of(launcher: Launcher, child: Child) -> Guest:
    process = Process(child.id, child.pid, child.started)
    kill = partial(launcher.kill, process=process)
    return Guest(
        child.id,
        "web",
        local_processes,
        process,
        launcher.run_root / child.id,
        lambda _: None,
        kill,
    )


async def until_only_the_call_remains(child: Child) -> None:
    await until(lambda: sorted(thread_states(child)) == ["D", "T"])


async def test_a_guarded_process_is_killed_once_its_call_has_ended(launcher, guarded):
    child = await guarded.start_hanging()
    await guest_of(launcher, child).kill()
    await until_only_the_call_remains(child)

    # Nothing calls the kill off.
    await guarded.freeze(child)
    await launcher.set_watchdog(["vm"], None)
    await launcher.set_guard("vm", None)
    await launcher.upgrade()
    await guest_of(launcher, child)._signal_qemu_process(signal.SIGCONT)
    assert sorted(thread_states(child)) == ["D", "T"]
    with pytest.raises(VmConflictError, match="still waits for a request to its storage"):
        await check_not_ending(launcher, "vm", "web")

    guarded.end_request(child)
    await wait_ended(child)
    assert [one.status for one in await launcher.children()] == ["signal 9"]
    await check_not_ending(launcher, "vm", "web")


async def test_a_process_without_a_guard_is_killed_within_its_call(launcher, guarded):
    child = await guarded.start_hanging()
    assert await launcher.set_guard("vm", None)
    await guest_of(launcher, child).kill()
    await wait_ended(child)


async def test_only_a_running_bound_process_can_be_guarded_later(launcher, guarded):
    child = await guarded.start_hanging(guard=None)
    await guarded.start("free", bound=False, guard=None)
    await wait_ended(await guarded.start("ended", argv=("/bin/true",)))
    ids = "vm", "vm", "free", "ended", "unknown"
    assert [await launcher.set_guard(id, guarded.guard) for id in ids] == [True] * 2 + [False] * 3
    await launcher.kill("vm", signal.SIGKILL)
    await until_only_the_call_remains(child)
    with pytest.raises(VmInvalidError, match="bound=1 for a guard"):
        await guarded.start("other", bound=False)
    with pytest.raises(VmInvalidError, match="absolute path"):
        await launcher.set_guard("vm", Guard((Path("pool"),), 1))


async def test_a_frozen_guarded_process_continues_only_with_a_new_deadline(launcher, guarded):
    child = await guarded.start()
    await guarded.freeze(child)
    await launcher.kill("vm", signal.SIGCONT)
    assert local_processes.is_frozen(child.pid)
    os.kill(child.pid, signal.SIGCONT)
    await until(lambda: local_processes.is_frozen(child.pid))
    await launcher.set_watchdog(["vm"], clock.boot() + 1000)
    assert not local_processes.is_frozen(child.pid)


async def test_a_terminated_launcher_waits_for_the_calls_of_guarded_processes(launcher, guarded):
    child, pid = await guarded.start_hanging(), await launcher.pid()
    os.kill(pid, signal.SIGTERM)
    await until_only_the_call_remains(child)
    assert await launcher.pid() == pid
    guarded.end_request(child)
    await wait_ended(child)
    await until(lambda: local_processes.start_time(pid) is None)


@pytest.mark.root("shares another process's files, whatever Yama allows")
async def test_a_helper_shares_the_disks_of_a_process_for_as_long_as_it_fails_to_stop(
    launcher, guarded
):
    open_disk = "import os; os.open('disk', os.O_RDWR | os.O_CREAT | os.O_DIRECT)"
    child, pid = await guarded.start_hanging(first=open_disk), await launcher.pid()
    await guarded.freeze(child)
    await until(lambda: holders_of_disk(pid))
    await launcher.upgrade()
    await launcher.set_watchdog(["vm"], None)
    await until(lambda: not helpers_of(pid, "novacron-locks"))

    await guarded.freeze(child)
    [holder] = await until(lambda: holders_of_disk(pid))
    os.kill(holder, signal.SIGSTOP)  # In place of a read that waits for the server.
    await until(lambda: local_processes.is_frozen(holder))
    os.kill(pid, signal.SIGKILL)
    await wait_ended(child)
    assert local_processes.is_frozen(holder)
    os.kill(holder, signal.SIGCONT)
    await until(lambda: local_processes.start_time(holder) is None)


async def test_a_signal_for_an_earlier_process_spares_its_successor(launcher, guarded):
    earlier = await guarded.start(argv=("/bin/true",))
    await wait_ended(earlier)
    await guarded.start()
    with pytest.raises(VmNotFoundError, match="process not found"):
        await launcher.kill("vm", signal.SIGKILL, Process("vm", earlier.pid, earlier.started))
    assert await launcher.set_guard("vm", None)


async def test_only_a_newer_notice_kills_and_only_a_frozen_process(launcher, guarded):
    names = "taken", "running", "own", "elsewhere", "first", "last"
    taken, running, own, elsewhere, first, last = [await guarded.start(name) for name in names]
    await launcher.set_guard("elsewhere", Guard((guarded.pool.parent / "missing",), GENERATION))
    await guarded.freeze(taken, own, elsewhere, first, last)
    await launcher.upgrade()
    guarded.notify("own", GENERATION)
    guarded.notify("own", GENERATION - 1)
    for odd in ("own.", "own", f"own.{GENERATION + 1}.new", "own.-1", f"own.{2**64}"):
        (guarded.pool / "takeovers" / odd).touch()
    for name in ("taken", "running", "elsewhere"):
        guarded.notify(name)
    await wait_ended(taken)
    # Two more readings, so that a whole one has seen all of the above.
    for child in (first, last):
        guarded.notify(child.id)
        await wait_ended(child)
    alive = {one.id for one in await launcher.children() if not one.ended}
    assert alive == {"running", "own", "elsewhere"}
    await guarded.freeze(own)
    await launcher.set_watchdog(["running"], clock.boot())
    await wait_ended(running)


async def test_a_notice_kills_only_after_the_last_call(launcher, guarded):
    child = await guarded.start_hanging()
    await guarded.freeze(child)
    guarded.notify("vm")
    await until_true(partial(launcher.is_ending, "vm"))
    assert sorted(thread_states(child)) == ["D", "T"]
    guarded.end_request(child)
    await wait_ended(child)


@pytest.mark.slow
async def test_hundreds_of_frozen_processes_end_on_their_notices(launcher, guarded):
    children = [await guarded.start(f"vm-{number}") for number in range(500)]
    await guarded.freeze(*children)
    for child in children:
        guarded.notify(child.id)
    for child in children:
        await wait_ended(child)


async def test_the_slots_of_pools_are_bounded_and_reused(launcher, guarded):
    def guard(first: int, count: int) -> Guard:
        return Guard(tuple(Path(f"/pool/{first + n}") for n in range(count)), GENERATION)

    await guarded.start(guard=guard(0, 64))
    with pytest.raises(VmInvalidError, match="at most 64 shared directories"):
        await guarded.start("other")
    await launcher.set_guard("vm", None)
    await guarded.start("other", guard=guard(100, 64))


@pytest.mark.root("mounts a file system that hangs")
async def test_a_hung_pool_holds_up_neither_the_launcher_nor_another_pool(launcher, guarded):
    (other := guarded.pool.with_name("other")).mkdir()
    stuck = [await guarded.start(f"stuck-{n}", guard=Guard((other,), GENERATION)) for n in range(3)]
    child, pid = await guarded.start(), await launcher.pid()
    with hung(other):
        await guarded.freeze(child, *stuck)
        await launcher.upgrade()
        guarded.notify("vm")
        await wait_ended(child)
        await until(lambda: len(helpers_of(pid, "novacron-notice")) == 1)
        [reader] = helpers_of(pid, "novacron-notice")
        assert os.listdir(f"/proc/{reader}/fd") == ["3"]
        assert not local_processes.is_realtime(reader)
        await launcher.set_watchdog([one.id for one in stuck], None)
        await until(lambda: not helpers_of(pid, "novacron-notice"))


@pytest.mark.root("mounts a file system that hangs")
async def test_a_guarded_launch_that_hangs_before_its_exec_is_killed_at_once(
    launcher, guarded, nursery
):
    launch = guarded.launch("vm")._replace(read_only=(str(guarded.pool / "disk"),))
    with hung(guarded.pool), open(os.devnull, "w") as log:
        nursery.start_soon(launcher.start_with_output, launch, log.fileno())
        await until_true(partial(kill_stuck_launch, launcher, "vm"))
        assert [one.status for one in await launcher.children()] == ["signal 9"]
