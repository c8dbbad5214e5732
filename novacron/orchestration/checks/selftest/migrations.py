"""Migrates a busy guest around the hosts and back, and compares what it holds after each step."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.checks.selftest import core
from novacron.orchestration.checks.selftest.boots import CPU_REMEDY
from novacron.orchestration.checks.selftest.calls import PAUSE_SECONDS
from novacron.orchestration.checks.selftest.guests import (
    DISK,
    LARGE_MEMORY_BYTES,
    MAX_CPUS,
    POLL_SECONDS,
    PROBE,
    SMALL_MEMORY_BYTES,
    Guest,
    Guests,
)
from novacron.orchestration.checks.selftest.networks import PORT_DELAY_SECONDS, choose_network, plug
from novacron.orchestration.checks.selftest.results import Check, CheckError, LeftOutError
from novacron.orchestration.checks.selftest.run import Run
from novacron.orchestration.nodes.status import HostStatus
from novacron.pacing import clock
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.text import format_size
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses

WRITTEN_MIB: Final = 8
MAX_REPLACEMENTS: Final = 3
"""Of guests that a migration has damaged. By then the fault is known."""
CONNECTION_SECONDS: Final = hang_timeout(30.0)
SET_TIME_SECONDS: Final = 10.0
TIME_TOLERANCE_SECONDS: Final = 2.0
LONG_DOWNTIME_SECONDS: Final = 3.0
SLOW_BOOT_SECONDS: Final = 25.0
"""A KVM that boots so slowly is itself emulated, and takes milliseconds to track a changed page."""
DATA_LOSS_REMEDY: Final = "migrate no VM between these hosts, except with --offline; test their memory, and report it with --report"
CONNECTION_REMEDY: Final = "let the switch accept a MAC address that moves between its ports: turn off port security, and make them edge ports"

# writer.c verifies all its blocks on SIGUSR1. One that has died leaves no report.
_READ_LOSSES: Final = (
    "rm -f /run/writer; killall -USR1 writer; "
    "while [ ! -e /run/writer ] && pidof writer >/dev/null; do usleep 20000; done; "
    "cat /run/writer || cat /run/writer.log; memory check; true"
)


async def migrate(run: Run, guest: Guest, to: HostStatus) -> responses.MigrationResult:
    """Migrate *guest* live. A refusal comes from the dry run, which raises no alert."""
    vm: responses.Vm = await run.calls.read("vm.read", vm=guest.name)
    await run.require_room(to, vm["memory_bytes"], vm["cpus"])
    plan: responses.MovePlan = await run.calls.call("vm.migrate.plan", vm=guest.name, to=to.id)
    for one in plan["checks"]:
        if not one["fits"]:
            cause = ": ".join(filter(None, (one["what"], one["why"])))
            remedy = one["remedy"]
            if one["part"] == "processor":
                remedy = f"if {to.name} lacks a feature, {CPU_REMEDY}; until then, VMs move there only with --offline"
            raise CheckError(f"migration.{one['part']}", f"{to.name} refuses: {cause}", remedy)
    try:
        result: responses.MigrationResult = await guest.task("vm.migrate", to=to.id)
    except NovaCronError as exc:
        if cause := await _cause_on_destination(run, guest, to):
            summary = ": ".join(filter(None, (exc.what, exc.why)))
            raise CheckError(
                exc.code, f"{summary}; {to.name} reports: {cause}", exc.remedy
            ) from exc
        raise
    guest.host = to
    return result


async def _cause_on_destination(run: Run, guest: Guest, to: HostStatus) -> str:
    """The source often sees only that its stream was closed."""
    with contextlib.suppress(NovaCronError):
        found: responses.TaskList = await run.calls.call("task.list", at=to.id)
        arrivals = [
            task
            for task in found["tasks"]
            if (task["kind"], task["subject"]) == ("vm.arrive", guest.name)
        ]
        if arrivals and (error := max(arrivals, key=lambda one: one["created_at"])["error"]):
            return ": ".join(filter(None, (error["what"], error["why"])))
    return ""


def note_figures(check: Check, result: responses.MigrationResult) -> str:
    """Record how a migration went, and return that as text."""
    downtime = result["downtime_seconds"]
    rate = round(result["sent_bytes"] / max(result["memory_seconds"], 0.001))
    check.figures.update(
        seconds=result["seconds"],
        downtime_seconds=downtime,
        sent_bytes=result["sent_bytes"],
        bytes_per_second=rate,
    )
    return f"{result['seconds']:.1f} s at {format_size(rate)}/s, downtime {downtime * 1000:.0f} ms"


async def check_migrations(run: Run, guests: Guests, sound: Sequence[str] | None) -> None:
    """*sound* are the guest networks that work on all hosts; None if they were not tested."""
    stops = core.round_trip(run.hosts)
    if not stops:
        run.results.check("migration").end("left_out", "node.only_one", "it takes two hosts")
        return
    run.results.announce("migrating a busy guest around the hosts and back", len(stops))
    traveller = _Traveller(run, guests, await choose_network(run, sound))
    place, replacements = run.hosts[0], 0
    for stop in stops:
        if stop != place:
            with run.results.check("migration", place.name, stop.name) as check:
                if replacements > MAX_REPLACEMENTS:
                    raise LeftOutError("migration.given_up", "too many migrations have failed")
                await traveller.travel(check, place, stop)
            place = traveller.guest.host if traveller.guest else stop
            if traveller.is_in_doubt:
                await traveller.discard()
                replacements += 1
        run.results.advance()
    await traveller.discard()


class _Traveller:
    """A guest that writes to its memory, its disk and a connection, and knows what it has lost."""

    def __init__(self, run: Run, guests: Guests, network: str | None) -> None:
        self._run = run
        self._guests = guests
        self._network = network
        self._peer_mac = ""
        self._has_connection = False
        self._is_explained = False
        self.guest: Guest | None = None
        self.is_in_doubt = False

    async def discard(self) -> None:
        if self.guest is not None:
            await self.guest.delete()
        self.guest, self.is_in_doubt = None, False

    async def travel(self, check: Check, origin: HostStatus, to: HostStatus) -> None:
        guest = self.guest or await self._start(origin)
        await self._run.require_space(to, LOCAL)
        clock, _ = await _read_clocks(guest)
        result = await migrate(self._run, guest, to)
        self.is_in_doubt = True
        figures = note_figures(check, result)
        await _verify_contents(guest)
        downtime = result["downtime_seconds"]
        if jump := core.clock_jump(clock, (await _read_clocks(guest))[0], downtime):
            raise CheckError(
                "migration.clock",
                f"the guest's monotonic clock jumped by {jump:+.1f} s",
                "check that both hosts use the clock source tsc (/sys/devices/system/clocksource)",
            )
        if self._has_connection:
            await _verify_connection(guest)
        self.is_in_doubt = False
        parts = (
            "memory, disk, clock and connection"
            if self._has_connection
            else "memory, disk and clock"
        )
        if error := await _error_of_time_of_day(guest):
            summary = f"{figures}; on {to.name}, the guest's time of day is {error:+.0f} s from that of {self._run.context.own.name}"
            check.end(
                "warning", "migration.time", summary, "synchronise the hosts' clocks with chrony"
            )
        elif downtime > LONG_DOWNTIME_SECONDS:
            remedy = "check the load of both hosts, and the link between them: `novacron links`"
            check.end("warning", "migration.downtime", f"{figures}; {parts} are right", remedy)
        else:
            check.passed(f"{figures}; {parts} are right")

    async def _start(self, host: HostStatus) -> Guest:
        rooms = []
        for one in self._run.hosts:
            with contextlib.suppress(LeftOutError, NovaCronError):  # Its own step will say so.
                rooms.append(await self._run.room_on(one))
        # Under emulation, a large guest would take most of the test's time.
        is_real = host.accelerator == "kvm"
        is_large = is_real and all(room.memory_bytes >= LARGE_MEMORY_BYTES for room in rooms)
        memory_bytes = LARGE_MEMORY_BYTES if is_large else SMALL_MEMORY_BYTES
        cpus = max(1, min([MAX_CPUS if is_real else 1, *(room.useful_cpus for room in rooms)]))
        guest = await self._guests.create("busy", host, cpus=cpus, memory_bytes=memory_bytes)
        self.guest, self.is_in_doubt = guest, True
        # Before the load, which would slow the boot of the other end.
        await self._connect(guest)
        note = self._run.results.note_unproved
        # Enough to measure a real link by, and a rate with which 1 Gbit/s still converges.
        filled_mib, pages = (1024 if is_large else 96, 10000) if is_real else (32, 2000)
        if is_real and guest.boot_seconds > SLOW_BOOT_SECONDS:
            filled_mib, pages = 32, 100
            note("migration under a real load: the guest booted so slowly that it got a light one")
        if is_real and not is_large:
            note("migration of a guest with over 4 GiB: not every host has the room")
        if is_real and cpus == 1:
            note("migration of a guest with several vCPUs: not every host has the room")
        await guest.shell(
            f"memory fill {filled_mib} random && memory dirty {pages} && "
            f"/opt/writer {DISK} {WRITTEN_MIB} >/run/writer.log 2>&1"
        )
        self.is_in_doubt = False
        return guest

    async def _connect(self, guest: Guest) -> None:
        self._has_connection = False
        if self._is_explained:
            return
        with self._run.results.check("connection", subject=self._network or ""):
            self._is_explained = True
            if self._network is None:
                raise LeftOutError(
                    "network.none",
                    "no connection was kept open: that takes a guest network which works on all hosts",
                )
            if not self._peer_mac:
                peer = await self._guests.resident(self._run.hosts[-1])
                mac = await plug(peer, self._network)
                await peer.shell(f"{PROBE} echo {mac}")
                self._peer_mac = mac
            mac = await plug(guest, self._network)
            await guest.shell(f"{PROBE} connect {mac} {self._peer_mac} {PORT_DELAY_SECONDS:.0f}")
            self._has_connection, self._is_explained = True, False


async def _read_clocks(guest: Guest) -> tuple[core.ClockReading, float]:
    """Return the guest's monotonic clock, and how far its time of day is from this host's."""
    asked_at, earliest = trio.current_time(), clock.wall()
    found = await guest.match(f"{PROBE} clock", r"(\d+) (\d+)")
    monotonic, of_day = int(found[1]) / 1000, int(found[2]) / 1000
    error = of_day - min(max(of_day, earliest), clock.wall())
    return core.ClockReading(asked_at, monotonic, trio.current_time()), error


async def _error_of_time_of_day(guest: Guest) -> float:
    """The destination sets the guest's time to its own soon after a migration. 0 if it is right."""
    deadline = trio.current_time() + SET_TIME_SECONDS
    while abs(error := (await _read_clocks(guest))[1]) > TIME_TOLERANCE_SECONDS:
        if trio.current_time() > deadline:
            return error
        await trio.sleep(PAUSE_SECONDS)
    return 0.0


async def _verify_contents(guest: Guest) -> None:
    try:
        found = await guest.match(_READ_LOSSES, r"\d+ (\d+) (\d+)\n(good|LOST) \w+")
    except CheckError as exc:
        raise CheckError("migration.crash", exc.summary, DATA_LOSS_REMEDY) from exc
    if int(found[2]) or found[3] == "LOST":
        summary = "the guest has lost memory pages: they differ from what it wrote"
        raise CheckError("migration.lost_pages", summary, DATA_LOSS_REMEDY)
    if blocks := int(found[1]):
        summary = f"the guest has lost writes to {blocks} disk blocks"
        raise CheckError("migration.lost_writes", summary, DATA_LOSS_REMEDY)


async def _verify_connection(guest: Guest) -> None:
    """Two more exchanges prove that one has begun and ended on the new host."""
    first, deadline = None, trio.current_time() + CONNECTION_SECONDS
    while True:
        state, exchanges = (await guest.match("cat /run/connection", r"(\w+) (\d+)")).groups()
        first = int(exchanges) if first is None else first
        if state == "corrupt":
            raise CheckError("connection.corrupt", "a connection's data changed", DATA_LOSS_REMEDY)
        if state == "open" and int(exchanges) >= first + 2:
            return
        if state != "open" or trio.current_time() > deadline:
            fate = "broke" if state != "open" else f"stood still for {CONNECTION_SECONDS:g} s"
            raise CheckError("connection.lost", f"an open TCP connection {fate}", CONNECTION_REMEDY)
        await trio.sleep(POLL_SECONDS)
