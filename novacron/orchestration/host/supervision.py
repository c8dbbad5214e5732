"""Ends the waits for a QEMU's exit once the node stops, because no supervisor reports it then."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable

import trio

from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu.guest import Guest


class Supervision:
    def __init__(self) -> None:
        self._has_ended = False
        self._waits: list[trio.CancelScope] = []

    async def run(
        self, supervise: Callable[[Guest, int], Awaitable[None]], guest: Guest, launches: int
    ) -> None:
        """Run the supervisor of one QEMU. Only the node's stop cancels it."""
        try:
            await supervise(guest, launches)
        except BaseException:  # The cancellation may come in a group.
            self._has_ended = True
            for scope in self._waits:
                scope.cancel()
            raise

    @contextlib.asynccontextmanager
    async def wait(self, name: str, *, shield: bool = False) -> AsyncIterator[None]:
        """Enclose a wait for the exit of the VM *name*, which would hang a shielded caller.

        Raises VmUnavailableError if the node stops first.
        """
        with trio.CancelScope(shield=shield) as scope:
            if self._has_ended:
                scope.cancel()
            self._waits.append(scope)
            try:
                yield
            finally:
                self._waits.remove(scope)
        if scope.cancelled_caught:
            await trio.lowlevel.checkpoint_if_cancelled()  # A task that can resume must not fail.
            raise VmUnavailableError(
                f"cannot wait for the QEMU of {name} to exit",
                why="the node is stopping",
                remedy="start the node again",
            )
