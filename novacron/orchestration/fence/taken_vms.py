"""Drops the VMs that other nodes have taken over while this node had no lease."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import trio

from novacron.cluster.state.store import Entry, StateStore
from novacron.errors import NovaCronError
from novacron.orchestration.fence.contract import LocalVms


async def drop_taken_vms(
    store: StateStore, hosted: LocalVms, notices: Iterable[Entry], owned: Collection[str]
) -> None:
    """Act on all takeover *notices* at once, and delete them. Raises the first NovaCronError."""
    failures: list[NovaCronError] = []

    async def drop(key: str) -> None:
        id = key.rpartition("/")[2]
        try:
            if id in hosted.marked_ids() and id not in owned:
                await hosted.drop(id)
            await store.delete(key)
        except NovaCronError as exc:
            failures.append(exc)

    async with trio.open_nursery() as nursery:
        for notice in notices:
            nursery.start_soon(drop, notice.key)
    if failures:
        raise failures[0]
