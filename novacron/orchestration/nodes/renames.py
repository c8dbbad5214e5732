"""Keeps ``near`` and ``away_from`` pointing at VMs that are renamed on other nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_list import VmList
from novacron.pacing.retry import RetryPolicy, seconds_to_tick
from novacron.units import VmId

POLL_INTERVAL_SECONDS = 2.0
RETRY_DELAY_SECONDS = 60.0


def follow_renames(
    inventory: Inventory, neighbours: Neighbours, wait_for_peer: Callable[[], Awaitable[None]]
) -> Controller:
    """Return the controller that updates affinity rules, using only cached reports."""

    lists: list[VmList] = []
    names: dict[VmId, str] = {}

    async def refresh_references(key: str) -> float:
        nonlocal lists, names
        # A list is replaced when it changes.
        if (latest := [one.vms for one in neighbours.cached()]) != lists:
            lists, names = latest, {vm["id"]: vm["name"] for vms in latest for vm in vms}
        await inventory.refresh_references(names)
        return seconds_to_tick(trio.current_time(), POLL_INTERVAL_SECONDS)

    return Controller(
        "update references to renamed VMs",
        refresh_references,
        after=wait_for_peer,
        retry=RetryPolicy(delay=RETRY_DELAY_SECONDS, max_delay=RETRY_DELAY_SECONDS),
    )
