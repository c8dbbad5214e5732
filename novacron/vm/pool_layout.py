"""Chooses the pools for a VM that comes from a backup or an export."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence

from novacron.record import Record
from novacron.vm.errors import VmError
from novacron.vm.storage.allocation import allocated_bytes
from novacron.vm.storage.pool import LOCAL, Pool
from novacron.vm.storage.pools import Pools


class Part(Record):
    """A disk, ISO, kernel or state file."""

    title: str  # as in "disk data"
    former_pool: str  # empty if it belongs in the VM's own pool
    size_bytes: int
    disk_bytes: int = 0  # a disk's size for its guest, which some pools allocate at once


class PoolLayout(Record):
    home: Pool  # has the VM's directory
    members: Mapping[str, Pool] = {}

    def pool_of(self, member: str) -> Pool:
        return self.members.get(member, self.home)

    def all(self) -> list[Pool]:
        return list({pool.name: pool for pool in (self.home, *self.members.values())}.values())


class PoolChoice:
    """Puts everything into the pool *only*, or else each part back into its former pool.

    A part whose pool is missing, unavailable or full goes to the VM's pool, or else to ``local``.
    *before_use* is awaited for each chosen pool before anything is written.
    """

    def __init__(
        self, only: Pool | None = None, before_use: Callable[[Pool], Awaitable[None]] | None = None
    ) -> None:
        self._only = only
        self._before_use = before_use
        self.notes: list[str] = []
        """What did not return to its former pool, and why."""

    async def choose(
        self, pools: Pools, former_home: str, parts: Mapping[str, Part], what: str, most_bytes: int
    ) -> PoolLayout:
        """Check the space for *parts*, which together take at most *most_bytes*. Raises VmError."""
        used: Counter[str] = Counter()

        allocated: Counter[str] = Counter()

        async def first_with_room(title: str, group: Sequence[Part], *names: str) -> Pool:
            size_bytes = sum(one.size_bytes for one in group)
            refusals: list[VmError] = []
            for name in dict.fromkeys([self._only.name] if self._only else names):
                try:
                    pool = pools.get(name)
                    await pools.require_space(pool, min(used[name] + size_bytes, most_bytes), what)
                    if whole := sum(allocated_bytes(pools, name, one.disk_bytes) for one in group):
                        await pools.require_space(pool, allocated[name] + whole, what, staged=False)
                except VmError as exc:
                    refusals.append(exc)
                    continue
                used[name] += size_bytes
                allocated[name] += whole
                if refusals:
                    self.notes.append(f"{title} went to pool {name}: {refusals[0].what}")
                return pool
            raise refusals[-1]

        # One check for all that shared the VM's pool, so that its disks stay with its directory.
        at_home = {name for name, one in parts.items() if one.former_pool in ("", former_home)}
        home = await first_with_room("the VM", [parts[one] for one in at_home], former_home, LOCAL)
        members = {
            name: await first_with_room(one.title, [one], one.former_pool, home.name, LOCAL)
            for name, one in parts.items()
            if name not in at_home
        }
        layout = PoolLayout(home, members)
        for pool in layout.all():
            if self._before_use is not None:
                await self._before_use(pool)
        return layout
