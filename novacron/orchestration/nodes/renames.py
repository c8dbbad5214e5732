"""Keeps start orders and affinities pointing at VMs that arrive here, or are renamed elsewhere."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_list import VmList
from novacron.pacing.retry import RetryPolicy, seconds_to_tick
from novacron.units import VmId
from novacron.vm.spec import Vm

POLL_INTERVAL_SECONDS = 2.0
RETRY_DELAY_SECONDS = 60.0


def follow_renames(
    inventory: Inventory, neighbours: Neighbours, wait_for_peer: Callable[[], Awaitable[None]]
) -> Controller:
    """Return the controller that updates affinity rules, using only cached reports.

    It polls only once this node has a peer.
    """

    lists: list[VmList] = []
    names: dict[VmId, str] = {}
    has_peer = False

    async def refresh_references(key: str) -> float | None:
        nonlocal lists, names
        # A list is replaced when it changes.
        if (latest := [one.vms for one in neighbours.cached()]) != lists:
            lists, names = latest, {vm["id"]: vm["name"] for vms in latest for vm in vms}
        await inventory.refresh_references(names)
        return seconds_to_tick(trio.current_time(), POLL_INTERVAL_SECONDS) if has_peer else None

    async def watch_for_peer(controller: Controller) -> None:
        nonlocal has_peer
        await wait_for_peer()
        has_peer = True
        controller.enqueue_all()

    def note_arrival(before: Vm | None, after: Vm | None) -> None:
        # It may bring names from before a rename, or have a name that other VMs are waiting for.
        # The end of a migration replaces its record once more, with the source's ids.
        is_rebound = before and after and before.related_ids != after.related_ids
        if (before is None or is_rebound) and inventory.related:
            controller.enqueue_all()

    controller = Controller(
        "update references to renamed VMs",
        refresh_references,
        watches=[watch_for_peer],
        retry=RetryPolicy(delay=RETRY_DELAY_SECONDS, max_delay=RETRY_DELAY_SECONDS),
    )
    inventory.observers.append(note_arrival)
    return controller
