"""The pure steps of a VM's run state, and the restart policy."""

import pytest

from novacron.orchestration.host import run_state as steps
from novacron.orchestration.host.run_state import (
    MAX_BACKOFF_SECONDS,
    STABLE_UPTIME_SECONDS,
    Phase,
    RunState,
)
from novacron.vm.spec import Vm

QEMU = object()  # No step looks inside a guest.
WEB = Vm(id="a", name="web", memory_bytes=0, wanted="running")
STOPPED = RunState()
LAUNCHING = steps.begin_launch(STOPPED)
RUNNING = steps.end_launch(steps.launched(LAUNCHING, QEMU))
DISKS_ONLY = steps.end_launch(steps.opened_disks(LAUNCHING, QEMU))
CRASHED_TWICE = RunState(launches=3, restarts=2, last_exit="killed", crashed_at=5.0)


@pytest.mark.parametrize(
    ("state", "phase", "answers"),
    [
        (STOPPED, Phase.STOPPED, (True, False, False, None)),
        (LAUNCHING, Phase.LAUNCHING, (False, True, False, None)),
        (RUNNING, Phase.RUNNING, (False, False, True, QEMU)),
        (steps.adopted(STOPPED, QEMU), Phase.RUNNING, (False, False, True, QEMU)),
        (DISKS_ONLY, Phase.DISKS_ONLY, (False, False, True, None)),
    ],
)
def test_each_phase_gives_its_answers(state, phase, answers):
    assert state.phase is phase
    assert (state.is_stopped, state.is_launching, state.has_qemu, state.running_guest) == answers


@pytest.mark.parametrize("state", [LAUNCHING, RUNNING, DISKS_ONLY])
def test_a_vm_gets_no_second_launch(state):
    with pytest.raises(AssertionError, match="one QEMU at a time"):
        steps.begin_launch(state)


def test_a_failed_launch_leaves_the_state_as_it_was():
    assert steps.end_launch(steps.begin_launch(CRASHED_TWICE)) == CRASHED_TWICE


@pytest.mark.parametrize(
    ("ran_seconds", "restarts"), [(STABLE_UPTIME_SECONDS, 2), (STABLE_UPTIME_SECONDS + 1, 0)]
)
def test_an_exit_is_recorded_and_a_long_uptime_resets_the_back_off(ran_seconds, restarts):
    after = steps.exited(steps.launched(CRASHED_TWICE, QEMU), "shut down", ran_seconds)
    history = {"restarts": restarts, "last_exit": "shut down", "crashed_at": 5.0}
    assert after == RunState(launches=4, has_run=True, **history)


def test_a_qemu_that_only_opened_the_disks_leaves_no_trace():
    opened = steps.opened_disks(CRASHED_TWICE, QEMU)
    assert steps.exited(opened, "powered off", 2 * STABLE_UPTIME_SECONDS) == CRASHED_TWICE


@pytest.mark.parametrize(
    ("state", "is_needed"),
    [
        (STOPPED, True),
        (LAUNCHING, True),  # The launch may fail.
        (DISKS_ONLY, True),
        (RUNNING, False),
        (steps.adopted(STOPPED, QEMU), False),
        (steps.exited(RUNNING, "killed", 1.0), False),  # That exit begins a restart of its own.
    ],
)
def test_a_pending_start_ends_only_when_the_guest_has_run(state, is_needed):
    assert steps.needs_start(state, WEB, launches=0) is is_needed


def test_a_vm_that_is_to_be_stopped_needs_no_start():
    assert not steps.needs_start(STOPPED, WEB.model_copy(update={"wanted": "stopped"}), launches=0)


def test_a_departure_forgets_the_history_but_neither_qemu_nor_the_launches():
    after = steps.departed(steps.launched(CRASHED_TWICE, QEMU))
    assert after == RunState(Phase.RUNNING, QEMU, launches=4)


def test_a_start_by_a_task_keeps_the_time_of_the_crash():
    assert steps.started_by_task(CRASHED_TWICE) == RunState(launches=3, crashed_at=5.0)


def test_a_migration_replaces_only_the_history_that_its_source_has():
    assert steps.arrived(CRASHED_TWICE, 0, None, None) == CRASHED_TWICE._replace(restarts=0)
    after = steps.arrived(CRASHED_TWICE, 7, "panicked", 9.0)
    assert after == RunState(launches=3, restarts=7, last_exit="panicked", crashed_at=9.0)


def test_automatic_work_lasts_until_the_last_of_it_has_ended():
    state, seen = STOPPED, []
    for step in (
        steps.begin_automatic_start,
        steps.begin_automatic_start,
        steps.end_automatic_start,
        steps.begin_acquiring_locks,
        steps.end_automatic_start,
        steps.end_acquiring_locks,
    ):
        state = step(state)
        seen.append(state.has_automatic_work)
    assert (seen, state) == ([True] * 5 + [False], STOPPED)


def test_the_delay_before_a_restart_doubles_up_to_its_limit():
    state, delays = STOPPED, []
    for _ in range(2000):
        state = steps.restarting(state)
        delays.append(steps.restart_delay_seconds(state, first_seconds=2.0))
    assert delays[:4] == [2.0, 4.0, 8.0, 16.0]
    assert set(delays[8:]) == {MAX_BACKOFF_SECONDS}


@pytest.mark.parametrize(
    ("policy", "after_shutdown", "after_crash"),
    [("no", False, False), ("on-failure", False, True), ("always", True, True)],
)
def test_the_restart_policy_tells_a_shutdown_from_a_crash(policy, after_shutdown, after_crash):
    vm = WEB.model_copy(update={"restart": policy})
    assert steps.restarts_after(vm, clean=True) is after_shutdown
    assert steps.restarts_after(vm, clean=False) is after_crash
