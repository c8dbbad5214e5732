"""Migrates the cluster state from a node's file into its etcd."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.etcd.engine import KEY_PREFIX, init_state, to_base64
from novacron.cluster.state.etcd.member import Member

BATCH_BYTES: Final = 512 * 1024
BATCH_KEYS: Final = 64


async def copy_to_etcd(state: EmbeddedState, member: Member) -> None:
    """Copy the frozen *state* into *member*'s empty etcd; the epoch, last, marks completion."""
    after = ""
    while True:
        page = await state.page("", after, None, eventual=False)
        assert page is not None
        await write_entries(member, [(entry.key, entry.value) for entry in page.entries])
        if not page.more:
            break
        after = page.entries[-1].key
    await init_state(member, (await state.head()).epoch)


async def write_entries(member: Member, entries: Sequence[tuple[str, bytes]]) -> None:
    """Write *entries* into an etcd that holds no state yet."""
    for batch in _split_into_batches(entries):
        puts = [
            {"request_put": {"key": to_base64(KEY_PREFIX + key), "value": to_base64(value)}}
            for key, value in batch
        ]
        await member.ask("kv/txn", {"success": puts})


def _split_into_batches(entries: Sequence[tuple[str, bytes]]) -> Iterator[list[tuple[str, bytes]]]:
    """Split key-value pairs into batches that each fit in one etcd transaction."""
    batch: list[tuple[str, bytes]] = []
    size = 0
    for key, value in entries:
        if batch and (len(batch) == BATCH_KEYS or size + len(value) > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append((key, value))
        size += len(value) + len(key)
    if batch:
        yield batch
