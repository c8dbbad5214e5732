"""The memory of a running guest on its way to a QEMU that waits for it elsewhere.

QEMU's own stream goes through a socket that carries both directions: the way back is what tells a
source that its last bytes arrived. Without it a source reports success when they are in the socket.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable

import trio

from novacron.component import JsonObject
from novacron.dwcp.guest_memory import PageCounts, Passage
from novacron.record import Record
from novacron.vm.errors import VmError
from novacron.vm.live.live_layers import LOOK, SLOW
from novacron.vm.qemu.guest import Guest

NAME = "moving"
CAPABILITIES = ("return-path", "pause-before-switchover", "events", "auto-converge")
UNLIMITED = 2**40
"""QEMU's own default, 128 MiB/s, is meant for a network that others use. Its limit would count what is
not sent, too."""
FIRST_LOOK = 0.2
"""Seconds between two looks in the first round, whose end QEMU announces."""
QUICK_LOOK = 0.005
"""Seconds between two looks while the guest could already stand still."""
FIRST_DOWNTIME = 0.25
"""The share of the allowed downtime to start with: most guests need less than their operator allows."""
GROWTH = 1.5
STALLED = 0.9
"""A round that leaves more than this part of what the best one left has won nothing."""
MOST_SLOWED = 99
"""Percent of its time that a guest may lose so that its memory can be sent."""
PATIENCE = 3
"""Rounds without gain in which it loses all that, before it is left where it is."""
LONGEST = 30
"""The same where QEMU does not come to take that much."""
STALL_SECONDS = 120.0
"""How long a silent QEMU may do nothing. It holds up its monitor while it waits for room in its socket,
which a slow link makes once for each few MiB."""


class Terms(Record):
    """The limits of a live migration."""

    downtime: float
    """Seconds it may stand still, as far as QEMU can tell."""
    limit_bps: int
    """Bytes a second; 0: no limit."""


class Rounds(Record):
    """How far QEMU is with the memory."""

    number: int
    remaining_bytes: int
    total_bytes: int
    sent_bytes: int
    bytes_per_second: float
    slowed_percent: int
    """The share of its time that the guest loses to throttling."""


class RoundCounter:
    """Counts rounds by the bytes that were sent. Pure.

    QEMU's ``dirty-sync-count`` does not count them: QEMU 10.0 also raises it every 5 s within a round. So
    after the first one, a round is over only when as much was sent as was left at its beginning.
    """

    def __init__(self) -> None:
        self._number = 0
        self._syncs = 0
        self._ends_at_bytes = 0

    def count(self, memory: JsonObject) -> int:
        """The current round, by the ``ram`` member of ``query-migrate``."""
        syncs = memory["dirty-sync-count"]
        # Guest memory, whatever it took on the wire: a page of zeroes takes a few bytes there.
        sent_bytes = (memory["normal"] + memory["duplicate"]) * memory["page-size"]
        if syncs > self._syncs and (self._number < 2 or sent_bytes >= self._ends_at_bytes):
            self._number = max(self._number + 1, min(syncs, 2))
            self._syncs, self._ends_at_bytes = syncs, sent_bytes + memory["remaining"]
        return self._number


class Convergence:
    """Decides when a guest writes faster than it can be sent. Pure.

    Rounds that win nothing first allow a longer standstill, up to what its operator allows, then slow
    the guest down, and then end the attempt.
    """

    def __init__(self, downtime: float) -> None:
        self._most = downtime
        self.downtime = downtime * FIRST_DOWNTIME
        """As QEMU is to be told."""
        self.slowed = False
        self._round = 0
        self._fastest = 0.0
        self._least: int | None = None
        self._in_vain = 0
        self._slowing = 0

    def look(self, rounds: Rounds) -> str:
        """``downtime``, ``slow`` or ``give up`` where something is to be changed, else nothing. It is when a
        round begins that what is left can be compared."""
        if rounds.number <= self._round:
            return ""
        self._round = rounds.number
        self._fastest = max(self._fastest, rounds.bytes_per_second)
        remaining = rounds.remaining_bytes
        if rounds.number < 3 or self._least is None or remaining < self._least * STALLED:
            # The first round sends everything: only what the next ones leave can be compared.
            self._least = remaining if rounds.number > 1 else None
            self._in_vain = self._slowing = 0
            return ""
        self._least = min(self._least, remaining)
        if self.downtime < self._most:
            self.downtime = min(self._most, self.downtime * GROWTH)
            return "downtime"
        if not self.slowed:
            self.slowed = True
            return "slow"
        self._slowing += 1
        if rounds.slowed_percent >= MOST_SLOWED:
            self._in_vain += 1
        if self._slowing >= LONGEST:
            return "give up"
        if self._in_vain < PATIENCE:
            return ""
        if remaining > self._fastest * self._most:
            return "give up"
        # The little that is left would go in the time allowed. QEMU takes the rate of its last rounds for
        # the link's, and these were too short to fill it.
        self._in_vain = 0
        self.downtime = max(self.downtime, 2 * remaining / max(rounds.bytes_per_second, 1.0))
        return "downtime"


class Backlog:
    """Whether the first round, which sends everything, has left this host. QEMU has done with it when the
    last of it is still in line here: a guest that stood still then would wait for all of that. Pure."""

    def __init__(self) -> None:
        self.first: int | None = None
        """Batches that were made when the second round began."""
        self.gone = False

    def look(self, round: int, counts: PageCounts) -> bool:
        """Whether it is gone now."""
        if round > 1 and self.first is None:
            self.first = counts.made_batches
        self.gone = self.first is not None and counts.written_batches >= self.first
        return self.gone


async def prepare(guest: Guest, terms: Terms) -> None:
    """Before the first byte."""
    await _switch(guest, on=True)
    await guest.execute(
        "migrate-set-parameters",
        {
            "max-bandwidth": UNLIMITED,
            # Until the first round has left this host: see Backlog. With 0 QEMU would not even look what
            # was written meanwhile.
            "downtime-limit": 1,
            # It is slowed down when it turns out to be needed, not by QEMU's own guess.
            "throttle-trigger-threshold": 100,
            "cpu-throttle-initial": 1,
            "max-cpu-throttle": 1,
        },
    )


async def forget(guest: Guest) -> None:
    """After a move that failed: QEMU saves a memory to a file with the same command, and a file has no way
    back."""
    await _switch(guest, on=False)


async def _switch(guest: Guest, *, on: bool) -> None:
    switched = [{"capability": name, "state": on} for name in CAPABILITIES]
    await guest.execute("migrate-set-capabilities", {"capabilities": switched})


async def receive(guest: Guest, descriptor: int) -> None:
    """Have a QEMU that waits take the stream at *descriptor*."""
    await guest.execute("getfd", {"fdname": NAME}, descriptor=descriptor)
    await guest.execute("migrate-incoming", {"uri": f"fd:{NAME}"})


async def send(
    guest: Guest, passage: Passage, terms: Terms, progress: Callable[[Rounds], None]
) -> None:
    """Send the guest's memory through *passage* while it runs on. Returns when little enough is left and
    it stands still; :func:`finish` sends the rest.

    Raises VmError: the other side went away, or the guest writes too fast; it runs on.
    """
    await guest.execute("getfd", {"fdname": NAME}, descriptor=passage.fileno())
    passage.given()
    await guest.execute("migrate", {"uri": f"fd:{NAME}"})
    policy = Convergence(terms.downtime)
    backlog = Backlog()
    counter = RoundCounter()
    while True:
        news = guest.news
        found = await guest.execute("query-migrate", within=STALL_SECONDS)
        if found["status"] == "pre-switchover":
            return
        _check(guest, found)
        if memory := found.get("ram"):
            rounds = Rounds(
                counter.count(memory),
                memory["remaining"],
                memory["total"],
                memory["transferred"],
                memory["mbps"] * 1e6 / 8,
                found.get("cpu-throttle-percentage", 0),
            )
            progress(rounds)
            if not backlog.gone:
                if backlog.look(rounds.number, passage.counts()):
                    await _allow(guest, policy.downtime)
            elif change := policy.look(rounds):
                await _change(guest, change, policy.downtime, memory, rounds)
        # The guest may stand still already: each moment of it counts.
        pause = FIRST_LOOK if backlog.first is None else LOOK if backlog.gone else QUICK_LOOK
        with trio.move_on_after(pause):
            await news.wait()


async def _allow(guest: Guest, downtime: float) -> None:
    limit = max(1, round(downtime * 1000))
    await guest.execute("migrate-set-parameters", {"downtime-limit": limit}, within=STALL_SECONDS)


async def _change(
    guest: Guest, change: str, downtime: float, memory: JsonObject, rounds: Rounds
) -> None:
    if change == "give up":
        written = memory["dirty-pages-rate"] * memory["page-size"]
        raise VmError(
            f"{guest.name} writes to its memory faster than it can be sent",
            why=f"{written / 1e6:.0f} MB/s were written, {rounds.bytes_per_second / 1e6:.0f} MB/s sent",
            remedy="allow a longer standstill with --max-downtime, raise --limit, or move it "
            "when it has less to do",
        )
    if change == "downtime":
        await _allow(guest, downtime)
    else:
        throttle = {
            "max-cpu-throttle": MOST_SLOWED,
            # QEMU takes a step in every other round at most.
            "cpu-throttle-initial": 50,
            "cpu-throttle-increment": 25,
            "throttle-trigger-threshold": 50,
        }
        await guest.execute("migrate-set-parameters", throttle, within=STALL_SECONDS)


async def finish(guest: Guest) -> None:
    """Send what is left. The guest stands still, and its successor has everything.

    Raises VmError: it has not.
    """
    await guest.execute("migrate-continue", {"state": "pre-switchover"}, within=STALL_SECONDS)
    await until_done(guest)


async def until_done(guest: Guest) -> None:
    """Wait until QEMU, which sends or receives, says that all memory is there. Raises VmError."""
    while True:
        news = guest.news
        found = await guest.execute("query-migrate", within=STALL_SECONDS)
        if found.get("status") == "completed":
            return
        _check(guest, found)
        with trio.move_on_after(LOOK):
            await news.wait()


async def announce(guest: Guest) -> None:
    """Have switches learn where the guest is from now on."""
    with contextlib.suppress(VmError):
        rounds = {"initial": 50, "max": 550, "rounds": 5, "step": 100}
        await guest.execute("announce-self", rounds, within=SLOW)


def _check(guest: Guest, found: dict[str, object]) -> None:
    if found.get("status") in ("failed", "cancelled", "cancelling"):
        raise VmError(
            f"the memory of {guest.name} did not arrive",
            why=str(found.get("error-desc") or "the other side went away"),
        )
