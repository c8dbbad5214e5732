"""PostgreSQL on a disk that is full: nothing acknowledged is lost, and it goes on when there is room."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.backends.proxied import Backends
from bench.backends.rest_load import Load
from bench.servers.postgresql import PostgreSQL
from tests.chaos.faults import no_room
from tests.chaos.nodes import start_node
from tests.chaos.test_under_load import UNABLE, WHOLE, WRITE, Loaded, count_statuses
from tests.prerequisites import tmpfs

pytestmark = pytest.mark.slow

SIZE = "192m"
"""A new cluster of PostgreSQL takes some 60 MB; a segment of its log is 16 MB."""


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    # Not below tmp_path, which is closed to the server's own user.
    with (
        tempfile.TemporaryDirectory(prefix="novacron-small-", dir="/tmp") as name,
        tmpfs(Path(name), SIZE) as place,
    ):
        (place / "server").mkdir()
        yield place


def test_a_full_disk_below_postgresql_loses_nothing_and_is_over_when_there_is_room(
    small_disk: Path, tmp_path: Path
) -> None:
    with (
        PostgreSQL(directory=small_disk / "server") as server,
        Backends(tmp_path / "site", postgresql=server) as backends,
    ):
        limits = {"api": {"rate_limit": 1_000_000, "rate_burst": 1_000_000}}
        with start_node(backends, "node", cache={}, **limits) as node:
            loaded = Loaded(node)
            with Load(loaded.client) as load:
                loaded.answered(load)
                outcomes = []

                def refused() -> bool:
                    outcomes.extend(load.drain_outcomes())
                    return bool(set(count_statuses(outcomes).get(WRITE, ())) - WHOLE)

                with no_room(small_disk):
                    loaded.wait(refused, "no write needs room")
                if not server.running:
                    # Without room for its log PostgreSQL ends itself.
                    server.kill()
                    server.start()
                loaded.wait_whole()
                outcomes += loaded.answered(load)
            found = count_statuses(outcomes)
            assert set(found["/livez"]) == {200}
            assert set(found["/api/v1/status"]) == {200}
            assert set(found[WRITE]) <= WHOLE | UNABLE | {507}, found[WRITE]
            assert load.acknowledged
            kept = set(server.psql("SELECT id FROM api_token").split())
            assert set(load.acknowledged) <= kept
