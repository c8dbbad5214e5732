"""Freezing a guest's file systems through its agent, so that a copy of its disks is consistent.

A guest that stays frozen hangs at its next write. So a marker in the VM's run directory precedes every
freeze, and only a confirmed thaw removes it: whichever run of the node finds the marker thaws the guest.

Only the thaw tells whether a freeze has held. Windows releases writes after ten seconds, but its agent
goes on calling the guest frozen, and then answers the thaw with an error. A guest that has rebooted, or
that someone else has thawed, has no file system left to thaw.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import trio

from novacron.pacing import stalls
from novacron.system import presence
from novacron.vm.errors import VmConflictError, VmError, VmUnresponsiveError
from novacron.vm.qemu.guest_agent import GuestAgent

log = logging.getLogger("novacron.vm")

MARKER = "frozen"
STATUS_TIMEOUT_SECONDS = 10.0
FREEZE_TIMEOUT_SECONDS = 60.0  # the guest first writes out its page cache
THAW_TIMEOUT_SECONDS = 10.0
CONFIRMATION_TIMEOUT_SECONDS = 60.0  # Windows answers only once all its VSS writers have finished
RETRY_INTERVAL_SECONDS = 1.0
THAW_WAIT_SECONDS = 15.0  # less than a request may take
THAW_POLL_SECONDS = 0.05


@dataclass
class Freeze:
    """The outcome of a freeze, which is known only once its block has ended."""

    has_held: bool = False
    failure: str = ""
    """Why it has not held. Empty if none was tried, as for a guest without an agent."""

    def notes(self) -> list[str]:
        """Return the warning for the result of the task that has copied the disks, if any."""
        note = f"the file systems were not frozen, so the disks look as after a power cut: {self.failure}"
        return [note] if self.failure else []


class FilesystemFreezer:
    """Freezes and thaws one guest. :meth:`run` must be running for as long as its QEMU is."""

    def __init__(self, agent: GuestAgent, directory: Path, name: str) -> None:
        self._agent = agent
        self._marker = trio.Path(directory / MARKER)
        self._name = name
        self._lock = trio.Lock()
        self._thaw_failed = trio.Event()
        self._is_stuck = False
        """Whether the last attempt to thaw has failed."""

    @contextlib.asynccontextmanager
    async def frozen(self) -> AsyncIterator[Freeze]:
        """Freeze the guest's file systems during the block. A failure to do so does not raise."""
        freeze = Freeze()
        # A frozen agent rejects most commands, so other callers, such as `vm exec`, wait.
        async with self._lock, self._agent.reserved() as agent:
            try:
                count, freeze.failure = await self._freeze_via_agent(agent)
                yield freeze
                if not freeze.failure:
                    freeze.failure = await self._thaw_and_judge(agent, count)
                    freeze.has_held = not freeze.failure
            finally:
                with trio.CancelScope(shield=True):
                    if not await self._thaw(agent):
                        log.warning(
                            "the guest agent has not confirmed the thaw; retrying until it does",
                            extra={"vm": self._name},
                        )
                        self._thaw_failed.set()
        for note in freeze.notes():
            log.warning("%s", note, extra={"vm": self._name})

    async def run(self) -> None:
        """Thaw a guest that an earlier run of the node, or a failed thaw, left frozen."""
        while True:
            if not await trio.to_thread.run_sync(presence.exists, self._marker):
                await self._thaw_failed.wait()
                self._thaw_failed = trio.Event()
            async with self._lock:
                thawed = await self._thaw(self._agent)
            if not thawed:
                await trio.sleep(RETRY_INTERVAL_SECONDS)

    async def check_thawed(self) -> None:
        """Raise VmConflictError if the guest stays frozen: nothing would thaw a copy of its RAM.

        Waits for a freeze that is in progress, such as the one that begins each replication round.
        """
        with stalls.stopwatch() as waiting:
            while await trio.to_thread.run_sync(presence.exists, self._marker):
                if not self._is_stuck and waiting.elapsed_seconds < THAW_WAIT_SECONDS:
                    await trio.sleep(THAW_POLL_SECONDS)
                    continue
                raise VmConflictError(
                    f"the file systems of {self._name} may still be frozen",
                    why="the guest agent has not confirmed the thaw after a copy of the VM's disks",
                    remedy="resume the VM if it is paused, and try again; otherwise restart it",
                )

    async def _freeze_via_agent(self, agent: GuestAgent) -> tuple[int, str]:
        """Return how many file systems the thaw must find frozen, or else why there is no freeze."""
        try:
            if await agent.call("guest-fsfreeze-status", STATUS_TIMEOUT_SECONDS) == "frozen":
                if await trio.to_thread.run_sync(presence.exists, self._marker):
                    return 0, "the guest had not been thawed after an earlier freeze"
                # That client decides when to thaw the guest, and so only it learns the outcome.
                return (
                    0,
                    "another client of the guest agent had begun a freeze, which may not have held",
                )
            await self._marker.touch()
            count = _count(await agent.call("guest-fsfreeze-freeze", FREEZE_TIMEOUT_SECONDS))
        except VmUnresponsiveError:
            return 0, "the guest agent did not answer the request to freeze"
        except VmError as exc:
            return 0, f"the guest agent could not freeze them ({exc.why.rstrip(': ')})"
        except OSError as exc:
            return 0, f"the node could not record the freeze ({exc})"
        return count, "" if count else "the guest has none that its agent can freeze"

    async def _thaw_and_judge(self, agent: GuestAgent, frozen_count: int) -> str:
        """Thaw the guest, and return why the freeze has not held, if so.

        Only the first thaw can tell. After any failure the marker stays, so that more follow.
        """
        try:
            count = _count(await agent.call("guest-fsfreeze-thaw", CONFIRMATION_TIMEOUT_SECONDS))
        except VmUnresponsiveError:
            return "the guest agent did not answer the request to thaw"
        except VmError as exc:
            return f"the guest agent reported an error at the thaw ({exc.why.rstrip(': ')})"
        with contextlib.suppress(OSError):
            await self._marker.unlink(missing_ok=True)
        if count < frozen_count:
            return f"the guest rebooted or was thawed meanwhile ({count} of {frozen_count} were still frozen)"
        return ""

    async def _thaw(self, agent: GuestAgent) -> bool:
        """Thaw the guest; return whether confirmed. The agent is serial, so late freezes count."""
        try:
            if await trio.to_thread.run_sync(presence.exists, self._marker):
                await _send_thaw_to_agent(agent)
                await self._marker.unlink(missing_ok=True)
        except (VmError, OSError):
            self._is_stuck = True
        else:
            self._is_stuck = False
        return not self._is_stuck


def _count(answer: object) -> int:
    """Return the number of file systems in the agent's *answer* to a freeze or a thaw."""
    return answer if type(answer) is int and answer > 0 else 0


async def _send_thaw_to_agent(agent: GuestAgent) -> None:
    try:
        await agent.call("guest-fsfreeze-thaw", THAW_TIMEOUT_SECONDS)
    except VmUnresponsiveError:
        raise
    except VmError:
        # An agent that is configured to refuse both commands has frozen nothing.
        if await agent.call("guest-fsfreeze-status", THAW_TIMEOUT_SECONDS) != "thawed":
            raise
