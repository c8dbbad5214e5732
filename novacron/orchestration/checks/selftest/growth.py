"""Gives a running guest a vCPU and memory, has it use them, and migrates it with them."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from novacron.orchestration.checks.selftest.guests import SMALL_MEMORY_BYTES, Guest, Guests
from novacron.orchestration.checks.selftest.migrations import (
    DATA_LOSS_REMEDY,
    migrate,
    note_figures,
)
from novacron.orchestration.checks.selftest.results import CheckError, LeftOutError
from novacron.orchestration.checks.selftest.run import Run
from novacron.orchestration.nodes.status import HostStatus
from novacron.parsing.text import format_size
from novacron.units import MIB
from novacron.vm.storage.pool import LOCAL
from novacron.vm.versions import GROWTH_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses

ADDED_BYTES: Final = 128 * MIB
MEMORY_BYTES: Final = SMALL_MEMORY_BYTES + ADDED_BYTES
CPUS: Final = 2
FILLED_MIB: Final = 16
"""Linux hands out its highest pages first, so these are in the new memory."""
REMEDY: Final = (
    "see `novacron logs` on that host; until it works, change a VM's size with a restart"
)


async def check_growth(run: Run, guests: Guests) -> None:
    """One guest is enough to prove the steps, and keeps the test short."""
    run.results.announce("growing a running guest")
    hosts = await _hosts_that_can(run)
    host, maxima = hosts[0], {"max_cpus": CPUS, "max_memory_bytes": MEMORY_BYTES}
    with run.results.check("growth", host.name) as check:
        async with guests.temporary("growth", host, **maxima) as guest:
            cpus = await _grow(run, guest)
            await guest.shell(f"memory fill {FILLED_MIB} random && memory check")
            check.figures.update(added_cpus=cpus - 1, added_memory_bytes=ADDED_BYTES)
            added = f"{'a vCPU and ' if cpus == CPUS else ''}{format_size(ADDED_BYTES)} of memory"
            check.passed(f"a running guest got {added}, and used {'both' if cpus > 1 else 'it'}")
            await _migrate_grown(run, guest, hosts[1:])


async def _hosts_that_can(run: Run) -> list[HostStatus]:
    """Return up to two, with KVM if possible. Raises the first host's LeftOutError if there is none."""
    found: list[HostStatus] = []
    for host in sorted(run.hosts, key=lambda host: host.accelerator != "kvm"):
        if len(found) < 2 and (not found or host.accelerator == found[0].accelerator):
            with contextlib.suppress(LeftOutError):
                await _require_fit(run, host)
                found.append(host)
    if not found:
        await _require_fit(run, run.hosts[0])
    return found or run.hosts[:1]


async def _require_fit(run: Run, host: HostStatus) -> None:
    if host.spec_version < GROWTH_SPEC_VERSION:
        raise LeftOutError("node.older", f"{host.name} runs a release that cannot grow a guest")
    await run.require_room(host, MEMORY_BYTES, CPUS)
    await run.require_space(host, LOCAL)


async def _grow(run: Run, guest: Guest) -> int:
    """Return the number of vCPUs on which the guest has run afterwards."""
    before_bytes = guest.facts["memory_bytes"]
    vm: responses.Vm = await run.calls.call(
        "vm.edit", vm=guest.name, cpus=CPUS, memory_bytes=MEMORY_BYTES
    )
    grown = vm.get("grown")
    if task := vm.get("growth_task"):
        grown = await run.calls.follow(await run.calls.read("task.read", task=task))
    if grown is None or grown["warning"]:
        why = grown["warning"] if grown else "the new size waits for the next start"
        raise CheckError("growth.failed", f"the guest has not grown: {why}", REMEDY)
    await guest.read_facts()
    if (added_bytes := guest.facts["memory_bytes"] - before_bytes) < ADDED_BYTES * 0.9:
        got = f"{format_size(max(0, added_bytes))} of {format_size(ADDED_BYTES)}"
        raise CheckError("growth.memory", f"the guest got only {got} of new memory", REMEDY)
    if guest.facts["cpus"] == CPUS:
        return CPUS
    if guest.host.accelerator == "kvm" or grown["added_cpus"] != CPUS - 1:
        advice = grown["guest_advice"]
        summary = ": ".join(filter(None, ("the guest does not run on its new vCPU", advice)))
        raise CheckError("growth.cpus", summary, REMEDY)
    run.results.check("growth", guest.host.name).end(
        "left_out",
        "growth.emulated",
        "the guest has not detected its new vCPU, as recent kernels do not without KVM",
    )
    return 1


async def _migrate_grown(run: Run, guest: Guest, others: list[HostStatus]) -> None:
    if not others:
        why = "it takes two hosts"
        if len(run.hosts) > 1:
            why = "no other host has the room, the release and the same accelerator"
        run.results.check("growth", guest.host.name).end(
            "left_out", "growth.no_destination", f"the grown guest was not migrated: {why}"
        )
        return
    with run.results.check("growth", guest.host.name, others[0].name) as check:
        size = guest.facts["cpus"], guest.facts["memory_bytes"]
        figures = note_figures(check, await migrate(run, guest, others[0]))
        await guest.read_facts()
        if (guest.facts["cpus"], guest.facts["memory_bytes"]) != size:
            summary = "the guest has lost a vCPU or memory in the migration"
            raise CheckError("growth.lost", summary, DATA_LOSS_REMEDY)
        if not (await guest.shell("memory check || true")).startswith("good"):
            summary = "the guest has lost memory pages: they differ from what it wrote"
            raise CheckError("migration.lost_pages", summary, DATA_LOSS_REMEDY)
        check.passed(f"it migrated in {figures}; its size and its memory are right")
