"""The table in which each host of a shared group says which LVs it may have open.

A host *claims* an LV before its service maps it, and the service refuses an LV that is freed. A
wiper reads the claims after the LV was freed. So one of them always sees the other, and no LV is
wiped or reused under a host that has it open, even if that host is cut off or its node is dead.
A host's place in the table is also its place among the records of each VM.
"""

from __future__ import annotations

import json
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final, Protocol, TypeVar

import trio

from novacron.pacing import clock
from novacron.record import Record
from novacron.units import KIB
from novacron.vm.errors import VmCapacityError
from novacron.vm.storage.lvm.index import HOSTS, Index, new_tags
from novacron.vm.storage.lvm.service.client import LvmClient
from novacron.vm.storage.lvm.service.messages import Volume as Lv
from novacron.vm.storage.lvm.slots import Slots

Result = TypeVar("Result")

MAX_HOSTS: Final = 128
TABLE: Final = Slots(MAX_HOSTS, 120 * KIB)
MAX_CLAIMS: Final = 3500  # They fit into a place even if all are idle too.
RENEW_SECONDS: Final = 10.0
IDLE_RENEW_SECONDS: Final = 300.0  # without claims
LIVE_SECONDS: Final = 3 * RENEW_SECONDS
REPORT_SECONDS: Final = 2 * RENEW_SECONDS
"""Within this time a running node has reported that it closed an LV."""
_SETS: Final = ("claims", "idle")
_LAST_PLACE: Final = "last_place"
"""A tag of the table: the place that was reserved last, and for which node."""


class Host(Record):
    node: str
    claims: frozenset[str]
    idle: frozenset[str]
    """Those of the claims that were only mapped at the last renewal, and not open."""
    renewed_at: float
    """By its own clock. It only tells of a running node, and no wipe relies on it."""

    @property
    def silent_seconds(self) -> float:
        return abs(clock.wall() - self.renewed_at)

    def has_open(self, lv: str) -> bool:
        return lv in self.claims and lv not in self.idle and self.silent_seconds < LIVE_SECONDS

    def encode(self) -> bytes:
        fields = self._asdict() | {name: sorted(getattr(self, name)) for name in _SETS}
        return zlib.compress(json.dumps(fields).encode())

    @classmethod
    def decode(cls, content: bytes) -> Host:
        fields = json.loads(zlib.decompress(content))
        return cls._read(fields | {name: frozenset(fields[name]) for name in _SETS})


class _Change(Protocol):
    index: Index

    async def create(self, size_bytes: int, tags: Mapping[str, str]) -> Lv: ...

    async def commit(self, tags: Mapping[str, Mapping[str, str]]) -> None: ...


class _Group(Protocol):
    """What the table needs of the group that it is a part of."""

    client: LvmClient
    uuid: str
    name: str
    node: str
    shared: bool
    in_use: Counter[str]
    has_left: Callable[[str], bool]

    async def index(self) -> Index: ...

    async def get(self, name: str) -> Lv: ...

    def changing(self) -> AbstractAsyncContextManager[_Change]: ...

    async def read(self, lv: Lv, work: Callable[[int], Result]) -> Result: ...

    async def write(self, lv: Lv, work: Callable[[int], Result]) -> Result: ...


class Hosts:
    def __init__(self, group: _Group) -> None:
        self._group = group
        self._lock = trio.Lock()
        self._place: int | None = None
        self._claims: frozenset[str] = frozenset()
        """Those that the table certainly has."""
        self._idle: frozenset[str] = frozenset()
        self._may_have_claims = False
        self._renewed_at = float("-inf")

    async def read(self) -> dict[int, Host]:
        if (table := (await self._group.index()).volumes.get(HOSTS)) is None:
            return {}
        found = await self._group.read(table, partial(TABLE.read_all, lv=table.name, strict=True))
        return {place: Host.decode(content) for place, content in found.items()}

    async def others(self) -> list[Host]:
        """Return the other hosts that may still use the group."""
        group = self._group
        found = (await self.read()).values() if group.shared else ()
        return [one for one in found if one.node != group.node and not group.has_left(one.node)]

    async def place(self) -> int:
        """Return this host's place. Only taking it, once in a pool's life, needs the turn."""
        async with self._lock:
            return await self._own_place()

    async def claim(self, lvs: Collection[str]) -> None:
        """The caller keeps them in ``Group.in_use`` until they are mapped."""
        if self._group.shared:
            async with self._lock:
                place = await self._own_place()
                if not (self._claims - self._idle).issuperset(lvs):
                    if len(claims := self._claims.union(lvs)) > MAX_CLAIMS:
                        raise VmCapacityError(
                            f"cannot open another volume of pool {self._group.name}",
                            why=f"this host would use more than {MAX_CLAIMS:,} of them at once",
                            remedy="try again in two minutes, or migrate VMs to other hosts",
                        )
                    await self._write(place, claims, self._idle.difference(lvs))

    def is_renewal_due(self) -> bool:
        period_seconds = RENEW_SECONDS if self._may_have_claims else IDLE_RENEW_SECONDS
        is_due = trio.current_time() - self._renewed_at >= period_seconds
        return is_due and self._place is not None and not self._lock.locked()

    async def renew(self, *, always: bool = False) -> None:
        """Withdraw the claims of the LVs that are no longer mapped, and renew the others.

        It writes *always*, or else only if there are claims.
        """
        async with self._lock:
            self._renewed_at = trio.current_time()
            if self._place is not None and (always or self._may_have_claims):
                # In this order: an LV that leaves the first set has entered the second.
                used = set(self._group.in_use)
                mapped = await self._group.client.mapped(self._group.uuid)
                claims = self._claims & (used | mapped.keys())
                idle = frozenset(lv for lv in claims - used if not mapped[lv])
                await self._write(self._place, claims, idle)

    async def _own_place(self) -> int:
        if self._place is None:
            self._find_place(await self.read())
        if self._place is None:
            async with self._group.changing() as change:
                self._find_place(found := await self.read())
                if self._place is None:
                    place = await self._reserve_place(change, found)
                    await self._write(place, frozenset(), frozenset())
                    self._place = place
        assert self._place is not None
        return self._place

    async def _reserve_place(self, change: _Change, found: dict[int, Host]) -> int:
        """Record the place in the metadata, since multipath can queue its first write beyond the turn."""
        own = self._group.node
        if (table := change.index.volumes.get(HOSTS)) is None:
            tags = new_tags(HOSTS, "slots") | {_LAST_PLACE: f"0:{own}"}
            await change.create(TABLE.size_bytes, tags)
            return 0
        number, _, node = table.tags.get(_LAST_PLACE, "").partition(":")
        last = int(number) if number.isdecimal() else -1
        place = self._vacant_place(found, last if node == own else last + 1)
        await change.commit({table.name: table.tags | {_LAST_PLACE: f"{place}:{own}"}})
        return place

    def _find_place(self, found: dict[int, Host]) -> None:
        # A late first write leaves a node an older place too.
        for place, host in sorted(found.items(), key=lambda item: item[1].renewed_at):
            if host.node == self._group.node:
                # The guests of the node's last run may still have them open.
                self._place, self._claims = place, host.claims
                self._idle = host.idle
                self._may_have_claims = bool(host.claims)

    def _vacant_place(self, found: dict[int, Host], first: int) -> int:
        in_order = [(first + step) % MAX_HOSTS for step in range(MAX_HOSTS)]
        places = [place for place in in_order if place not in found] or [
            place for place in in_order if self._group.has_left(found[place].node)
        ]
        if not places:
            raise VmCapacityError(
                f"cannot use pool {self._group.name} on another host",
                why=f"{MAX_HOSTS} hosts use it, which is the limit",
                remedy="remove the nodes that are gone for good with `novacron node remove`",
            )
        return places[0]

    async def _write(self, place: int, claims: frozenset[str], idle: frozenset[str]) -> None:
        table = await self._group.get(HOSTS)
        content = Host(self._group.node, claims, idle, clock.wall()).encode()
        # A write that fails may have arrived, or not.
        self._claims &= claims
        self._idle |= idle
        self._may_have_claims = True
        await self._group.write(
            table, partial(TABLE.write, lv=table.name, place=place, content=content)
        )
        self._claims, self._idle, self._may_have_claims = claims, idle, bool(claims)
        self._renewed_at = trio.current_time()
