"""Keeps ``near`` and ``away_from`` pointing at VMs that are renamed on other nodes."""

from __future__ import annotations

import logging

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.nodes.neighbours import Neighbours

log = logging.getLogger("novacron.orchestration")

POLL_INTERVAL_SECONDS = 2.0
RETRY_DELAY_SECONDS = 60.0


async def follow_renames(inventory: Inventory, neighbours: Neighbours) -> None:
    """Update affinity rules after remote VMs are renamed, using only cached reports."""
    while True:
        await trio.sleep(POLL_INTERVAL_SECONDS)
        names = {vm["id"]: vm["name"] for one in neighbours.cached() for vm in one.vms}
        try:
            await inventory.refresh_references(names)
        except NovaCronError as exc:
            log.warning("cannot update references to renamed VMs: %s", exc)
            await trio.sleep(RETRY_DELAY_SECONDS)
