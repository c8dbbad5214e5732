"""Pages that merge the rows of several nodes."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from novacron.api.merging import MAX_PAGE_BYTES, NodePage, PageCursor, Row, merge

TIMES = st.lists(st.integers(0, 9).map(float), max_size=8)


def page_of(node: str, times: list[float], start: int, count: int) -> NodePage:
    end = min(start + count, len(times))
    rows = [Row(times[at], at, {"node": node, "at": at}) for at in range(start, end)]
    return NodePage(rows, end, times[end] if end < len(times) else None)


@settings(max_examples=60)
@given(st.lists(TIMES, max_size=3), st.integers(1, 5), st.integers(1, 4), st.booleans())
def test_pages_hold_every_row_once_whatever_the_clocks_do(
    clocks: list[list[float]], limit: int, per_node: int, steady: bool
) -> None:
    logs = {f"n{n}": sorted(times) if steady else times for n, times in enumerate(clocks)}
    text, seen, more = None, [], True
    while more:
        cursor = PageCursor("e", text)
        pages = {
            node: page_of(node, times, cursor.position_of_node(node) or 0, per_node)
            for node, times in logs.items()
        }
        rows, positions, more = merge(pages, limit, newest_first=False)
        assert len(rows) <= limit
        cursor.advance(positions)
        text, seen = str(cursor), seen + rows
    for node, times in logs.items():
        assert [row["at"] for row in seen if row["node"] == node] == list(range(len(times)))
    if steady:
        order = [logs[row["node"]][row["at"]] for row in seen]
        assert order == sorted(order)


def test_a_page_of_large_rows_ends_early() -> None:
    rows = [Row(0.0, at, {"text": "x" * (MAX_PAGE_BYTES // 2)}) for at in range(5)]
    merged = merge({"a": NodePage(rows, 5)}, 100, newest_first=False)
    assert (len(merged.rows), merged.positions, merged.more) == (2, {"a": 2}, True)
