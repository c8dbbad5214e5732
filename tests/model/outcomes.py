"""Which states may follow from operations and their outcomes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass

from tests.model.model import Displaced, Model, Moment
from tests.model.operations.operation import Operation, Refused
from tests.model.operations.vms import Delete


@dataclass
class Outcome:
    operation: Operation
    state: str
    """done, refused (when it was submitted), failed, cancelled or unanswered."""
    error: str = ""
    code: str = ""
    met_write_in_pause: bool = False
    """A disk move has to notice such a write, and to fail without a change."""

    def __str__(self) -> str:
        return f"{self.operation}: {self.state} {self.error}".rstrip()


def possible_states(before: Model, outcomes: Sequence[Outcome], interruption: str) -> list[Model]:
    """The operations were submitted in this order to one VM's queue.

    Fails if one succeeded that had to be refused, or failed that had to succeed. Only an *interruption*
    leaves an outcome open, and then the state is that before or after the operation.
    """
    ends_qemu = interruption in ("kill qemu", "force stop")
    name = outcomes[0].operation.name
    states = _with_qemu_ended([before], name) if ends_qemu else [before]
    earlier = list(states)
    for index, outcome in enumerate(outcomes):
        if _lost_its_target(outcome, outcomes[:index]):
            continue
        states = [
            after for state in states for after in _following(state, outcome, earlier, interruption)
        ]
        if not states:
            has_to = "be refused" if outcome.state == "done" else "succeed"
            raise AssertionError(f"this has to {has_to}: {outcome}")
        if ends_qemu:
            states = _with_qemu_ended(states, name)
        states = [state for at, state in enumerate(states) if state not in states[:at]]
        earlier += states
    return states


def possible_copies(written: Model, outcome: Outcome, moments: Sequence[Moment]) -> list[Model]:
    """The operation has copied one of the *moments*, and the VM has all the writes, as in *written*."""
    name, states = outcome.operation.name, []
    for moment in moments:
        before = deepcopy(written)
        before.vms[name].state.disks = dict(moment)
        states += possible_states(before, [outcome], "")
    for state in states:
        state.vms[name].state.disks = dict(written.vms[name].state.disks)
    return states


def _lost_its_target(outcome: Outcome, ahead: Sequence[Outcome]) -> bool:
    """A task refers to its disk or snapshot by id, and does nothing to another that has taken the name."""
    target = outcome.operation.target()
    if target is None or outcome.code != "vm.not_found":
        return False
    return any(one.state == "done" and one.operation.may_replace(target) for one in ahead)


def _applied(model: Model, operation: Operation) -> Model | None:
    after = deepcopy(model)
    try:
        operation.apply(after)
    except Refused:
        return None
    return after


def _may_fail(model: Model, operation: Operation) -> bool:
    vm = model.vms.get(operation.name)
    has_left = vm is not None and vm.node != operation.node
    return has_left or bool(operation.excuse(model)) or _applied(model, operation) is None


def _following(
    state: Model, outcome: Outcome, earlier: list[Model], interruption: str
) -> Iterator[Model]:
    operation = outcome.operation
    after = _applied(state, operation)
    if outcome.state == "done":
        if after is not None:
            yield from (after, *operation.other_successes(state))
            if operation.MAY_SUCCEED_IN_PART and (interruption or operation.excuse(state)):
                yield from operation.partly_applied(state)
    elif outcome.state == "refused":
        # When it was submitted, the queue may have been anywhere.
        if interruption or any(_may_fail(one, operation) for one in earlier):
            yield state
    elif interruption:
        yield from _rolled_back(state, after, operation)
        if after is not None:
            yield from (after, *operation.other_successes(state))
    elif outcome.met_write_in_pause and "the guest was resumed" in outcome.error:
        yield state
    elif _may_fail(state, operation):
        yield from _rolled_back(state, after, operation) if operation.excuse(state) else [state]


def _rolled_back(state: Model, after: Model | None, operation: Operation) -> Iterator[Model]:
    """A rollback may have to boot the VM again, and puts disks that it ran on into the trash."""
    if after is not None and (new := after.vms.keys() - state.vms.keys()):
        state = deepcopy(state)
        for name in new if operation.CREATES else ():
            state.deleted[name] = after.vms[name].remains()
            state.displaced.append(Displaced(name, after.vms[name].state.disks))
            state.discarded.append(after.vms[name].state.disks)
    yield state
    if after is not None:
        yield from operation.partly_applied(state)
    if after is not None and operation.asks_guest_to_shut_down():
        resumed, stopped = deepcopy(state), deepcopy(state)
        resumed.vms[operation.name].paused = False
        stopped.vms[operation.name].stop()
        yield from (resumed, stopped)
    if after is not None and isinstance(operation, Delete):
        # A forced deletion ends QEMU first, and can be cancelled until it has ended.
        stopped = deepcopy(state)
        stopped.vms[operation.name].stop()
        yield stopped
    if not operation.REBOOTS or after is None:
        return
    for reboots in {False, state.vms[operation.name].running}:
        other = deepcopy(state)
        if reboots:
            other.vms[operation.name].boot()
        if operation.name in after.vms:
            disks = after.vms[operation.name].state.disks
            other.displaced.append(Displaced(operation.name, disks))
            other.discarded.append(disks)
        yield other


def _with_qemu_ended(states: list[Model], name: str) -> list[Model]:
    """At any point the VM may have been stopped, and booted again by its policy or by a rollback."""
    found = list(states)
    ran = any(name in state.vms and state.vms[name].running for state in states)
    for state in states:
        if ran and name in state.vms:
            stopped, booted = deepcopy(state), deepcopy(state)
            stopped.vms[name].stop()
            booted.vms[name].boot()
            found += [stopped, booted]
    return found
