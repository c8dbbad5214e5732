"""Holds the run state of each VM on this node, and wakes the tasks that wait for a change."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Concatenate, Final, ParamSpec

import trio

from novacron.orchestration.host.run_state import RunState
from novacron.units import VmId
from novacron.vm.qemu.guest import Guest

Arguments = ParamSpec("Arguments")
Step = Callable[[RunState], RunState]

_NEVER_RAN: Final = RunState()


class RunTable:
    """The run states by VM id. No change has a checkpoint, so none can part a check from its effect."""

    def __init__(self) -> None:
        self._states: dict[VmId, RunState] = {}
        self._guests: dict[VmId, Guest] = {}
        """An index of the states, which outlast their QEMUs and even their VMs."""
        self._changed: dict[VmId, trio.Event] = {}

    def get(self, id: VmId) -> RunState:
        return self._states.get(id, _NEVER_RAN)

    def all(self) -> dict[VmId, RunState]:
        """Return a copy of the states, also those of VMs that have left this node."""
        return dict(self._states)

    def guests(self) -> list[Guest]:
        """Return the supervised QEMUs, in the order in which their VMs got them."""
        return list(self._guests.values())

    def apply(
        self,
        id: VmId,
        step: Callable[Concatenate[RunState, Arguments], RunState],
        *arguments: Arguments.args,
        **named: Arguments.kwargs,
    ) -> RunState:
        """Change a VM's state by a *step* of :mod:`run_state`, and return the new state."""
        before = self.get(id)
        after = step(before, *arguments, **named)
        if after == before:
            return before
        if after == _NEVER_RAN:
            del self._states[id]
        else:
            self._states[id] = after
        if after.guest is None:
            self._guests.pop(id, None)
        else:
            self._guests[id] = after.guest
        if (changed := self._changed.pop(id, None)) is not None:
            changed.set()
        return after

    @contextlib.contextmanager
    def during(self, id: VmId, begin: Step, end: Step) -> Iterator[None]:
        """Apply *begin* now, and *end* however the block ends."""
        self.apply(id, begin)
        try:
            yield
        finally:
            self.apply(id, end)

    async def wait_while(self, id: VmId, condition: Callable[[RunState], bool]) -> None:
        """Wait until *condition* is false. If it is already, this is no checkpoint."""
        while condition(self.get(id)):
            await self._changed.setdefault(id, trio.Event()).wait()
