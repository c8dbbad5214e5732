"""Nodes of today's code on data that a release stored, killed in the middle of its work."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.compat.enclosure import skip_without_enclosure
from tests.compat.stored_data import DATA, expectations, run_on


@pytest.mark.slow
@pytest.mark.parametrize("archive", sorted(DATA.glob("*.tar.gz")), ids=lambda path: path.name)
def test_nodes_know_everything_that_a_release_stored_and_finish_its_transfers(
    archive: Path,
) -> None:
    skip_without_enclosure()
    expected = json.loads(expectations(archive).read_text())["known"]
    first, second = run_on(archive, "tests.compat.stored_nodes")
    # A later release may keep rows in more tables.
    for found in (first, second):
        found["rows"] = {table: found["rows"].get(table) for table in expected["rows"]}
    assert first == expected
    assert second == expected
