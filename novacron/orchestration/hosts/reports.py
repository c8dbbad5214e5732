"""Reports about hosts and machines, as records of gossip: a change is report once, and nobody has to ask.

A node has the records ``host``, ``vm/ID`` for each machine, and ``number``, which it writes last.
"""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from novacron.cluster.state.errors import StateCompactedError, StateError
from novacron.cluster.state.gossip.store import PREFIX, owner_of, prefix_of
from novacron.cluster.state.store import Delete, Put, StateStore
from novacron.component import JsonObject
from novacron.orchestration.events import Events
from novacron.orchestration.hosts.calls import HostQuery, HostReport
from novacron.orchestration.hosts.neighbours import EVERY, Neighbours

log = logging.getLogger("novacron.orchestration")

GATHER: Final = 0.2
"""Seconds after a report for which events are gathered: a task has many."""
BATCH: Final = 50
"""Records of one commit."""
HOST: Final = "host"
VM: Final = "vm/"
NUMBER: Final = "number"


class Reports:
    """Args:
    report: As for :class:`~novacron.orchestration.hosts.neighbours.Neighbours`.
    """

    def __init__(
        self,
        store: StateStore,
        neighbours: Neighbours,
        events: Events,
        report: Callable[[HostQuery], Awaitable[HostReport]],
    ) -> None:
        self._store = store
        self._neighbours = neighbours
        self._events = events
        self._report = report
        self._own = prefix_of(neighbours.own.id)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_always)
            while True:
                with suppress(StateCompactedError):
                    await self._follow()

    # --- This node -------------------------------------------------------------------------------

    async def _report_always(self) -> None:
        calm = False
        while True:
            report = await self._report(HostQuery())
            try:
                await self._publish(report, calm=calm)
            except StateError as exc:
                log.warning("other nodes have to ask this one for its machines: %s", exc)
                await self._store.delete(self._own + NUMBER)
                await trio.sleep(EVERY)
            await trio.sleep(GATHER)
            calm = not (await self._events.read(report.number - 1, EVERY))["events"]

    async def _publish(self, report: HostReport, *, calm: bool) -> None:
        """Write what differs. A new number alone is news only once it is *calm*: each step of a task makes one."""
        had = await self._records(self._neighbours.own.id)
        wanted = {
            VM + vm["id"]: json.dumps({**vm, "uptime_seconds": None}).encode()
            for vm in report.vms or ()
        }
        host = json.dumps(report.host).encode()
        if HOST not in had or _steady(had[HOST]) != _steady(host):
            wanted[HOST] = host
        changes: list[Put | Delete] = [
            *(Delete(self._own + key) for key in had if key.startswith(VM) and key not in wanted),
            *(Put(self._own + key, one) for key, one in wanted.items() if one != had.get(key)),
        ]
        number = str(report.number).encode()
        if changes or (calm and number != had.get(NUMBER)):
            changes.append(Put(self._own + NUMBER, number))
        for start in range(0, len(changes), BATCH):
            await self._store.commit((), changes[start : start + BATCH])

    async def _records(self, node: str) -> dict[str, bytes]:
        listing = await self._store.list(prefix_of(node), "eventual")
        return {entry.key.removeprefix(prefix_of(node)): entry.value for entry in listing.entries}

    # --- The others ------------------------------------------------------------------------------

    async def _follow(self) -> None:
        listing = await self._store.list(PREFIX, "eventual")
        keys = {entry.key for entry in listing.entries}
        async with self._store.watch(PREFIX, listing.revision) as watch:
            while True:
                for node in {owner_of(key) for key in keys} - {self._neighbours.own.id}:
                    if prefix_of(node) + NUMBER in keys:
                        self._neighbours.hear(node, _read(await self._records(node)))
                keys = {change.key for change in await watch.next()}


def _steady(record: bytes) -> JsonObject:
    """A host without its round trips and free bytes, which differ at each look: who needs these asks."""
    host = json.loads(record)
    return {**host, "sees": sorted(host["sees"]), "pools": [pool["name"] for pool in host["pools"]]}


def _read(records: dict[str, bytes]) -> HostReport | None:
    """As their node would answer; None: they are not all there, or mean nothing here."""
    try:
        vms = [json.loads(value) for key, value in records.items() if key.startswith(VM)]
        for vm in vms:
            if vm.get("started_at") is not None:
                vm["uptime_seconds"] = max(0.0, time.time() - vm["started_at"])
        return HostReport(host=json.loads(records[HOST]), vms=vms, number=int(records[NUMBER]))
    except (AttributeError, KeyError, TypeError, ValueError):
        return None
