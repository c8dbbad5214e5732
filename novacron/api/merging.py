"""Merges the numbered rows of several nodes by time, with one cursor for all positions. Pure.

Clocks differ between nodes and may step, so time only interleaves the nodes. Positions are each
node's own numbers: no row is lost or repeated, and any node can continue from a cursor.
"""

from __future__ import annotations

import hashlib
import heapq
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Generic, TypeVar

from novacron.record import Record
from novacron.units import MIB

MAX_PAGE_BYTES: Final = 4 * MIB
Content = TypeVar("Content")


class Row(Record, Generic[Content]):
    time: float
    position: int  # From which the node's next page starts with this row.
    content: Content


class NodePage(Record, Generic[Content]):
    """One node's rows, in its own order."""

    rows: Sequence[Row[Content]]
    end: int  # The position after the last row.
    continues_at: float | None = None  # Time of the node's first unscanned row; None at the end.


class MergedPage(Record, Generic[Content]):
    rows: list[Content]
    positions: dict[str, int]
    more: bool


def merge(
    pages: Mapping[str, NodePage[Content]], limit: int, *, newest_first: bool
) -> MergedPage[Content]:
    """Merge *pages*, keyed by node id, into at most *limit* rows and each node's new position."""

    def iter_node_rows_with_time(node_id: str) -> Iterator[tuple[float, str, Row[Content] | None]]:
        """Yield (time, node id, row) for one node's page, then a marker if it has more rows."""
        page = pages[node_id]
        yield from ((row.time, node_id, row) for row in page.rows)
        if page.continues_at is not None:
            # Rows of other nodes beyond this time must wait for this node's next page.
            yield page.continues_at, node_id, None

    rows: list[Content] = []
    taken = dict.fromkeys(pages, 0)
    size_bytes, more = 0, False
    streams = map(iter_node_rows_with_time, sorted(pages))
    for _, node_id, row in heapq.merge(*streams, key=lambda one: one[0], reverse=newest_first):
        if row is None or len(rows) == limit or size_bytes >= MAX_PAGE_BYTES:
            more = True
            break
        rows.append(row.content)
        taken[node_id] += 1
        size_bytes += len(json.dumps(row.content))
    positions = {
        node_id: page.rows[taken[node_id]].position if taken[node_id] < len(page.rows) else page.end
        for node_id, page in pages.items()
    }
    return MergedPage(rows, positions, more)


class PageCursor:
    """A position for each node. As text: its kind's letter, then ``.NODE-POSITION`` for each node."""

    def __init__(self, kind: str, text: str | None) -> None:
        """*text* must match the pattern of its request's field."""
        self._kind = kind
        pairs = (part.split("-") for part in (text or "").split(".")[1:])
        self._positions = {key: int(position) for key, position in pairs}

    def position_of_node(self, node_id: str) -> int | None:
        """Return where the next page starts in a node's event or audit log; None if unknown."""
        return self._positions.get(_short_node_id_hash(node_id))

    def advance(self, positions: Mapping[str, int]) -> None:
        """Update the given nodes' positions and keep the rest, since those nodes may return."""
        self._positions |= {
            _short_node_id_hash(node_id): position for node_id, position in positions.items()
        }

    def __str__(self) -> str:
        pairs = sorted(self._positions.items())
        return self._kind + "".join(f".{key}-{position}" for key, position in pairs)


def _short_node_id_hash(node_id: str) -> str:
    """Return the 12-digit hex hash that stands for a node in a pagination cursor."""
    # Short, so that hundreds of nodes fit in a URL. Not a prefix: configured ids may share one.
    return hashlib.blake2b(node_id.encode(), digest_size=6).hexdigest()
