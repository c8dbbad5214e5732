"""What the checks of one test share: its project, its hosts, and the room that they have."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from novacron.orchestration.checks.selftest import room
from novacron.orchestration.checks.selftest.calls import Calls
from novacron.orchestration.checks.selftest.results import LeftOutError, Results
from novacron.orchestration.component import Orchestration
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.status import HostStatus
from novacron.pacing.timeouts import hang_timeout
from novacron.units import MIB
from novacron.vm.qemu.accelerator import is_configured

if TYPE_CHECKING:
    from novacron import responses

PARALLEL_HOSTS: Final = 8
SURVEY_SECONDS: Final = hang_timeout(5.0)
GUEST_DISK_BYTES: Final = 512 * MIB
"""More than a test guest takes in a pool, with its images and a snapshot of its memory."""

T = TypeVar("T")


class Run:
    def __init__(
        self, orchestration: Orchestration, project: str, calls: Calls, results: Results
    ) -> None:
        self.orchestration = orchestration
        self.context = orchestration.context
        self.project = project
        self.calls = calls
        self.results = results
        self.hosts: list[HostStatus] = []
        """Those that take part, this node's first."""
        self.described: list[responses.TestedHost] = []

    async def survey(self, *, uses_guests: bool) -> None:
        """Find the hosts that take part, and record why any other does not."""
        nodes = await self.orchestration.feature(Nodes).use()
        found = [await nodes.own.status()]
        for one in sorted(await nodes.neighbours.query_all(SURVEY_SECONDS), key=_name_of):
            if one.host is not None and (one.state == "answers" or one.host.cordoned):
                found.append(one.host)
                continue
            self.results.check("node", one.node.name).end(
                "failed",
                "node.unreachable",
                f"does not respond: {one.why}",
                "start it, or remove a lost one with `novacron node remove NODE`",
            )
        for host in found:
            with self.results.check("node", host.name):
                if not host.has_qemu:
                    raise LeftOutError("node.no_qemu", "has no QEMU, so it runs no VMs")
                _require_uncordoned(host, is_cordoned=host.cordoned)
                capacity = await self.calls.read("node.capacity", at=host.id)
                self.hosts.append(host._replace(accelerator=capacity["qemu"]["accelerator"] or ""))
                self.described.append(_describe(host, capacity["qemu"]))
                if uses_guests:
                    warn_of_emulation(self.results, host.name, capacity["qemu"])

    async def room_on(self, host: HostStatus) -> room.Room:
        """Ask *host* anew, because production goes on. Raises LeftOutError if it was cordoned."""
        found: responses.Capacity = await self.calls.read("node.capacity", at=host.id)
        _require_uncordoned(host, is_cordoned=found["cordoned"])
        return room.room_of(found)

    async def require_room(self, host: HostStatus, memory_bytes: int, cpus: int) -> None:
        room.require_room(host.name, await self.room_on(host), memory_bytes, cpus)

    async def pools_of(self, host: HostStatus) -> list[responses.Pool]:
        listed: responses.PoolList = await self.calls.read("pool.list", at=host.id)
        return [pool for pool in listed["pools"] if pool["state"] != "given-up"]

    async def require_space(
        self, host: HostStatus, pool: str, needed_bytes: int = GUEST_DISK_BYTES
    ) -> None:
        """Raise LeftOutError if the test would fill *pool*, or make its alert fire."""
        for one in await self.pools_of(host):
            free, size = one["free_bytes"], one["size_bytes"]
            if one["name"] != pool or free is None or size is None:
                continue  # The operation says what is wrong with an absent pool.
            room.require_space(f"pool {pool} on {host.name}", size, free, needed_bytes)

    async def for_each(self, items: Sequence[T], work: Callable[[T], Awaitable[None]]) -> None:
        """Do *work* for several hosts at once; each of the *items* is a step of the progress."""
        limiter = trio.CapacityLimiter(PARALLEL_HOSTS)

        async def do(item: T) -> None:
            async with limiter:
                await work(item)
            self.results.advance()

        async with trio.open_nursery() as nursery:
            for item in items:
                nursery.start_soon(do, item)


def warn_of_emulation(results: Results, node: str, qemu: responses.Qemu) -> None:
    """Guests that only run because the node has fallen back on emulation must not pass in silence."""
    if qemu["accelerator"] == "tcg" and not is_configured("tcg", qemu["why"]):
        results.check("kvm", node).end(
            "warning",
            "kvm.emulated",
            f"guests are only emulated, which is many times slower: {qemu['why']}",
            f"run `novacron doctor --node {node}`, repair KVM and restart the node; or set vm.accelerator to tcg if you want emulation",
        )


def listed(names: Iterable[str], limit: int = 6) -> str:
    names = [*names]
    more = f" and {len(names) - limit} more" if len(names) > limit else ""
    return ", ".join(names[:limit]) + more


def _name_of(neighbour: Neighbour) -> str:
    return neighbour.node.name


def _require_uncordoned(host: HostStatus, *, is_cordoned: bool) -> None:
    if is_cordoned:
        raise LeftOutError(
            "node.cordoned",
            f"{host.name} is drained or cordoned, so it gets no test guest",
            f"to test it, run `novacron node undrain {host.name}` first",
        )


def _describe(host: HostStatus, qemu: responses.Qemu) -> responses.TestedHost:
    return {
        "node": host.name,
        "version": host.version,
        "qemu": qemu["version"] or "",
        "accelerator": qemu["accelerator"] or "",
        "cpu": host.cpu_model,
        "cpus": host.cpus,
        "memory_bytes": host.memory_bytes,
    }
