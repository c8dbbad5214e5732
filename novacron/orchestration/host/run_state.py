"""A VM's run state on this node, the steps that change it, and the restart policy. Pure.

    STOPPED -> LAUNCHING -> RUNNING or DISKS_ONLY -> STOPPED

A launch that fails returns to STOPPED, and a QEMU that the node adopts goes straight to RUNNING.
None of this is stored: a node that starts finds its QEMU processes again.
"""

from __future__ import annotations

import enum
from typing import Final

from novacron.orchestration.host.failover_waits import Wait
from novacron.pacing.retry import backoff_delay
from novacron.record import Record
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm

MAX_BACKOFF_SECONDS: Final = 300.0
STABLE_UPTIME_SECONDS: Final = 600.0
"""Uptime after which the restart back-off is reset."""


class Phase(enum.Enum):
    """What this node's QEMU does for a VM."""

    STOPPED = enum.auto()
    """The node neither supervises nor launches a QEMU for the VM."""
    LAUNCHING = enum.auto()
    """A start is under way. Its QEMU may exist already, but is not supervised yet."""
    RUNNING = enum.auto()
    """QEMU has the guest, which may be paused, frozen or arriving; see :attr:`Guest.state`."""
    DISKS_ONLY = enum.auto()
    """QEMU has only opened the disks, and uses neither guest memory nor ports."""


class RunState(Record):
    """All that this node knows about running one VM. Ask again after each ``await``."""

    phase: Phase = Phase.STOPPED
    guest: Guest | None = None
    """The supervised QEMU, in the phases RUNNING and DISKS_ONLY."""
    launches: int = 0
    """How often this node has launched the guest. Only the latest one's exit causes a restart."""
    stay: object = None
    """A token from the VM's first QEMU here until it leaves. One that returns gets another."""
    has_run: bool = False
    """Whether the guest has run here since the VM came to this node, or the node started."""
    restarts: int = 0
    """The number of automatic restarts since the operator started the VM."""
    last_exit: str | None = None
    """A description of the last exit, or of an automatic start that failed."""
    crashed_at: float | None = None
    """When the VM last exited unasked and without a clean shutdown, in seconds since the epoch."""
    waiting: str = ""
    """What the automatic start is waiting for."""
    failover_wait: Wait | None = None
    """The same with its end, if that start completes a fail-over."""
    automatic_starts: int = 0
    """The starts that the node is making outside of a task. An autostart and a restart can overlap."""
    is_acquiring_locks: bool = False
    """Whether QEMU is acquiring the image locks that a fail-over has skipped."""
    is_held: bool = False
    """Whether a cluster shutdown keeps the VM's desired state at its exit, to start it again."""

    @property
    def is_stopped(self) -> bool:
        """Whether the VM has no QEMU here, and none is being launched."""
        return self.phase is Phase.STOPPED

    @property
    def is_launching(self) -> bool:
        return self.phase is Phase.LAUNCHING

    @property
    def has_qemu(self) -> bool:
        """Whether a supervised QEMU has the VM's disks open, with or without running the guest."""
        return self.guest is not None

    @property
    def running_guest(self) -> Guest | None:
        """The supervised QEMU, unless it has only opened the disks."""
        return self.guest if self.phase is Phase.RUNNING else None

    @property
    def has_automatic_work(self) -> bool:
        """Whether the node is starting the VM or restoring its image locks, outside of a task."""
        return self.automatic_starts > 0 or self.is_acquiring_locks


def begin_launch(state: RunState) -> RunState:
    assert state.is_stopped, "a VM gets one QEMU at a time"
    return state._replace(phase=Phase.LAUNCHING)


def end_launch(state: RunState) -> RunState:
    """End a launch. The VM is stopped again unless the launch has given it a QEMU."""
    return state._replace(phase=Phase.STOPPED) if state.is_launching else state


def launched(state: RunState, guest: Guest) -> RunState:
    """Record a new QEMU for the guest. That calls off the restarts that earlier exits began."""
    return adopted(state, guest)._replace(launches=state.launches + 1)


def opened_disks(state: RunState, guest: Guest) -> RunState:
    """Record a new QEMU that only opens the disks. A pending restart waits for its exit."""
    return state._replace(phase=Phase.DISKS_ONLY, guest=guest)


def adopted(state: RunState, guest: Guest) -> RunState:
    """Record a QEMU that was running before the node supervised it."""
    return state._replace(phase=Phase.RUNNING, guest=guest, has_run=True)


def exited(state: RunState, reason: str, ran_seconds: float) -> RunState:
    """Record the exit of QEMU. One that only had the disks open leaves no trace."""
    stopped = state._replace(phase=Phase.STOPPED, guest=None)
    if state.phase is Phase.DISKS_ONLY:
        return stopped
    restarts = 0 if ran_seconds > STABLE_UPTIME_SECONDS else state.restarts
    return stopped._replace(last_exit=reason, restarts=restarts)


def crashed(state: RunState, at: float) -> RunState:
    return state._replace(crashed_at=at)


def restarting(state: RunState) -> RunState:
    return state._replace(restarts=state.restarts + 1)


def start_failed(state: RunState, reason: str) -> RunState:
    """Record why an automatic start failed, where an operator looks for the last exit."""
    return state._replace(last_exit=reason)


def started_by_task(state: RunState) -> RunState:
    """Forget the restarts and the last exit. The time of a crash stays, since an alert reads it."""
    return state._replace(restarts=0, last_exit=None)


def arrived(
    state: RunState, restarts: int, last_exit: str | None, crashed_at: float | None
) -> RunState:
    """Take over the history that a migration's source has sent."""
    return state._replace(
        restarts=restarts,
        last_exit=state.last_exit if last_exit is None else last_exit,
        crashed_at=state.crashed_at if crashed_at is None else crashed_at,
    )


def departed(state: RunState) -> RunState:
    """Forget the history of a VM that has left this node.

    Its QEMU may still be exiting. The count of launches stays, so that a restart from before the
    departure cannot take a later launch for its own.
    """
    return state._replace(stay=None, has_run=False, restarts=0, last_exit=None, crashed_at=None)


def registered(state: RunState) -> RunState:
    """Forget a launch that has ended only after the VM's last departure."""
    return state._replace(has_run=False)


def staying(state: RunState, token: object) -> RunState:
    return state._replace(stay=state.stay or token)


def waiting_for(state: RunState, why: str, wait: Wait | None = None) -> RunState:
    return state._replace(waiting=why, failover_wait=wait)


def held(state: RunState, is_held: bool) -> RunState:
    return state._replace(is_held=is_held)


def begin_automatic_start(state: RunState) -> RunState:
    return state._replace(automatic_starts=state.automatic_starts + 1)


def end_automatic_start(state: RunState) -> RunState:
    return state._replace(automatic_starts=state.automatic_starts - 1)


def begin_acquiring_locks(state: RunState) -> RunState:
    return state._replace(is_acquiring_locks=True)


def end_acquiring_locks(state: RunState) -> RunState:
    return state._replace(is_acquiring_locks=False)


def needs_start(state: RunState, vm: Vm, launches: int) -> bool:
    """Return whether *vm* should run, and has not started since it had this many *launches*."""
    has_started = state.launches != launches or state.phase is Phase.RUNNING
    return vm.wanted == "running" and not has_started


def restarts_after(vm: Vm, *, clean: bool) -> bool:
    """Return whether the restart policy restarts *vm* after it exits on its own."""
    return vm.restart == "always" or (vm.restart == "on-failure" and not clean)


def restart_delay_seconds(state: RunState, first_seconds: float) -> float:
    """Return the delay before the restart that *state* has just counted; it doubles with each."""
    return backoff_delay(state.restarts, first_seconds, MAX_BACKOFF_SECONDS)
