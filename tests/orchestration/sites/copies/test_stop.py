"""A node that stops leaves no file of a copy open."""

import contextlib
import sqlite3
import uuid

import pytest
import trio

from novacron.orchestration.sites.copies.component import SiteCopies
from novacron.orchestration.sites.pairing.component import SitePairing
from tests.orchestration.sites.paired import site_nodes


@pytest.mark.slow
async def test_what_a_round_opens_during_the_stop_is_closed(tmp_path, monkeypatch):
    shutdown, opened = SitePairing.shutdown, []

    async def end_round_then_shut_down(pairing):
        """Rounds arrive over the pairing's connections, which outlast the component of the copies."""
        await trio.to_thread.run_sync(index.clear)
        opened.append(index._db)
        await shutdown(pairing)

    monkeypatch.setattr(SitePairing, "shutdown", end_round_then_shut_down)
    async with site_nodes(tmp_path, "dr") as [node]:
        await node.start()
        store = (await node.real[SiteCopies].use()).holder.store("local")
        index = store.copy("pairing", "", str(uuid.uuid4())).scope.block_index
        index.directory.mkdir(parents=True)
    with (
        contextlib.closing(opened[0]) as database,
        pytest.raises(sqlite3.ProgrammingError, match="closed"),
    ):
        database.execute("SELECT 1")
