"""How much of a host and of a pool the test may take, and what stands in its way if not. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from novacron.orchestration.checks.selftest.results import LeftOutError
from novacron.parsing.text import format_count, format_size
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

ALERT_FREE_SHARE: Final = 0.1
"""Below this, the alert NovaCronPoolFilling fires."""


class Room(Record):
    """What a test may take of a host: half of what is free, so that production can still grow."""

    memory_bytes: int
    cpus: int
    empty_memory_bytes: int
    """The same if the host ran no VM."""
    empty_cpus: int
    host_cpus: int

    @property
    def useful_cpus(self) -> int:
        """For a guest of the test's own: more vCPUs than the host has CPUs would prove nothing."""
        return min(self.cpus, self.host_cpus)


def room_of(found: responses.Commitment) -> Room:
    memory_bytes, cpus = (
        min(found["memory_limit_bytes"], found["memory_bytes"]),
        found["cpus_limit"],
    )
    return Room(
        memory_bytes=max(0, memory_bytes - found["memory_committed_bytes"]) // 2,
        cpus=max(0, cpus - found["cpus_committed"] + 1) // 2,
        empty_memory_bytes=memory_bytes // 2,
        empty_cpus=(cpus + 1) // 2,
        host_cpus=found["cpus"],
    )


def require_room(host: str, room: Room, memory_bytes: int, cpus: int) -> None:
    """Raise LeftOutError. It advises waiting only if the host's VMs are all that is in the way."""
    memory, vcpus = f"{format_size(memory_bytes)} of memory", format_count(cpus, "vCPU")
    if memory_bytes > room.empty_memory_bytes:
        raise LeftOutError(
            "room.memory",
            f"{host} is too small for a guest with {memory}: the test takes at most half of its memory, {format_size(room.empty_memory_bytes)}",
        )
    if cpus > room.empty_cpus:
        raise LeftOutError(
            "room.cpus",
            f"{host} is too small for a guest with {vcpus}: the test takes at most half of its limit, {room.empty_cpus}",
            "raise vm.cpu_overcommit there, or test a guest with fewer vCPUs",
        )
    if memory_bytes > room.memory_bytes:
        code, needed, allowed = "room.memory", memory, format_size(room.memory_bytes)
    elif cpus > room.cpus:
        code, needed, allowed = "room.cpus", vcpus, str(room.cpus)
    else:
        return
    raise LeftOutError(
        code,
        f"{host} is too full for a guest with {needed}: the test takes at most half of what is free, {allowed}",
        "run the test when the host has more room",
    )


def require_space(pool: str, size_bytes: int, free_bytes: int, needed_bytes: int) -> None:
    """Raise LeftOutError if the test would fill *pool*, or make its alert fire."""
    needs, free = f"the test needs {format_size(needed_bytes)}", format_size(free_bytes)
    if size_bytes < 2 * needed_bytes:
        summary = (
            f"{pool} is too small: {needs}, and takes at most half of {format_size(size_bytes)}"
        )
        raise LeftOutError("room.disk", summary, "enlarge it, and run the test again")
    if free_bytes < 2 * needed_bytes:
        summary = f"{pool} has only {free} free: {needs}, and takes at most half"
    elif free_bytes - needed_bytes < size_bytes * ALERT_FREE_SHARE <= free_bytes:
        summary = (
            f"{pool} has {free} free: {needs}, which would raise the alert NovaCronPoolFilling"
        )
    else:
        return
    raise LeftOutError("room.disk", summary, "free some space in it, and run the test again")
