"""Nodes register, and say when they go."""

from __future__ import annotations

from pathlib import Path

from novacron.database.registrations import deregister, register
from novacron.units import NodeId
from tests.database.support import NODE, OTHER, Bench, registrations


async def test_a_later_boot_replaces_an_earlier_one_and_deregisters_once(tmp_path: Path) -> None:
    async with Bench(tmp_path).booted() as database:
        store = database.store
        await register(store, OTHER, "b1", {}, started=1.0)
        await register(store, NODE, "a1", {"rest": "old"}, started=1.0)
        await register(store, NODE, "a2", {"rest": "new"}, started=1.0)
        assert not await deregister(store, NODE, "a1"), "an undo step of the dead boot comes late"
        assert await deregister(store, OTHER, "b1")
        assert not await deregister(store, OTHER, "b1"), "the first time counts"
        assert not await deregister(store, NodeId("nobody"), "x")
        assert await registrations(store) == [
            (NODE, "a2", '{"rest": "new"}', 1),
            (OTHER, "b1", "{}", 0),
        ]
