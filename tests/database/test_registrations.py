"""Nodes register, and say when they go."""

from __future__ import annotations

from pathlib import Path

from novacron.database.registrations import deregister_node, register_node
from novacron.units import NodeId
from tests.database.support import NODE, OTHER, Bench, registrations


async def test_a_later_boot_replaces_an_earlier_one_and_deregisters_once(tmp_path: Path) -> None:
    async with Bench(tmp_path).booted() as database:
        store = database.store
        await register_node(store, OTHER, "b1", {}, started=1.0)
        await register_node(store, NODE, "a1", {"rest": "old"}, started=1.0)
        await register_node(store, NODE, "a2", {"rest": "new"}, started=1.0)
        assert not await deregister_node(store, NODE, "a1"), (
            "an undo step of the dead boot comes late"
        )
        assert await deregister_node(store, OTHER, "b1")
        assert not await deregister_node(store, OTHER, "b1"), "the first time counts"
        assert not await deregister_node(store, NodeId("nobody"), "x")
        assert await registrations(store) == [
            (NODE, "a2", '{"rest": "new"}', 1),
            (OTHER, "b1", "{}", 0),
        ]
