"""The state's way from a node's file into its etcd."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.etcd.engine import KEYS, found_state, text
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.store import Entry

BATCH_BYTES: Final = 512 * 1024
BATCH_KEYS: Final = 64


async def move(state: EmbeddedState, member: Member) -> None:
    """Copy all of *state*, which nothing changes meanwhile, into the empty etcd of *member*.

    The epoch comes last, and without it etcd has no state: one that was half filled is never taken for
    whole.
    """
    after = ""
    while True:
        page = await state.page("", after, None, eventual=False)
        assert page is not None
        for batch in _batches(page.entries):
            puts = [
                {"request_put": {"key": text(KEYS + entry.key), "value": text(entry.value)}}
                for entry in batch
            ]
            await member.ask("kv/txn", {"success": puts})
        if not page.more:
            break
        after = page.entries[-1].key
    await found_state(member, (await state.head()).epoch)


def _batches(entries: Sequence[Entry]) -> Iterator[list[Entry]]:
    batch: list[Entry] = []
    size = 0
    for entry in entries:
        if batch and (len(batch) == BATCH_KEYS or size + len(entry.value) > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(entry)
        size += len(entry.value) + len(entry.key)
    if batch:
        yield batch
