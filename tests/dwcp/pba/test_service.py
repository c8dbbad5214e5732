"""From the counters of a link to samples, history, predictions and limits."""

import contextlib
import time
from types import SimpleNamespace

import pytest
import trio

from novacron.api.operations.response_models import PredictedLink
from novacron.config.schema import DwcpSettings
from novacron.data_directory import DataDirectory
from novacron.dwcp.amst.transfers.counters import Totals, TransferCounters
from novacron.dwcp.hde.report import CodecTotals, CompressionReport
from novacron.dwcp.link import LinkCounters, LinkStatistics, Progress, StreamStatistics
from novacron.dwcp.pba import history
from novacron.dwcp.pba.flows import MigrationFlow, TransferFlow
from novacron.dwcp.pba.history import History, Point
from novacron.dwcp.pba.service import BandwidthService
from novacron.orchestration.migration.timetable import slow_link_nodes


class Wire:
    """A link that carries *rate*; bytes wait in its socket if it is *full*."""

    def __init__(self, peer, rate, full=True):
        self.peer, self.rate, self.full = peer, rate, full

    def statistics(self):
        now = trio.current_time()
        stream = StreamStatistics(1, "open", "tcp", 0, 0, 0, 0, 0)._replace(
            acked_bytes=round(now * self.rate), busy_us=now * 1e6, unsent_bytes=int(self.full)
        )
        return LinkStatistics(LinkCounters(starved_ns=now * 5e8), [stream])


class Pipe:
    rate = 0

    def limit(self, rate):
        self.rate = rate

    def progress(self):
        return Progress(0, 0, 0, 0, 0, 0)


@pytest.fixture
def running(tmp_path, monkeypatch, autojump_clock):
    async def at_once(work, *arguments):
        await trio.lowlevel.checkpoint()
        return work(*arguments)

    # The clock would jump while a thread works.
    monkeypatch.setattr(trio.to_thread, "run_sync", at_once)
    monkeypatch.setattr(time, "time", lambda: 1e9 + autojump_clock.current_time())

    @contextlib.asynccontextmanager
    async def run(*wires, **amst):
        settings = DwcpSettings(amst=amst)
        pba = BandwidthService(DataDirectory(tmp_path), lambda: settings, lambda: wires, list)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pba.run)
            await trio.sleep(12.5)
            yield pba
            nursery.cancel_scope.cancel()

    return run


async def test_only_full_links_are_learned_and_a_restart_forgets_nothing(running, autojump_clock):
    async with running(Wire("a", 1e6), Wire("b", 1e6, full=False), Wire("c", 1e8)) as pba:
        full, held, _ = await pba.view(5, {"a": "alpha"})
        PredictedLink(**full)
        assert (full["name"], held["name"]) == ("alpha", "b")
        assert (full["state"], len(full["history"])) == ("full", 5)
        assert (held["state"], held["band"], held["rate_bps"]) == ("sending", None, 1e6)
        assert await slow_link_nodes(SimpleNamespace(pba=pba), "abc", 10**9) == {"a"}
    async with running() as pba:
        assert (await pba.series())["a"] == [1e6] * 11
        band = await pba.predict_rate("a", 2e7)
        assert band.low <= band.median == pytest.approx(1e6, rel=0.1)
        await trio.sleep(3600)
        assert await pba.predict_rate("a", 2e7) is None


async def test_the_history_is_left_open_only_while_the_service_runs(running, tmp_path):
    # SQLite deletes the log when the last connection closes.
    log = tmp_path / "dwcp" / "links.db-wal"
    async with running(Wire("a", 1e6)) as stopped:
        pass
    assert (await stopped.series(), log.exists()) == ({}, False)
    unstarted = BandwidthService(DataDirectory(tmp_path), DwcpSettings, list, list)
    assert (list(await unstarted.series()), log.exists()) == (["a"], False)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stopped.run)  # as after a restart of the component
        await trio.sleep(1)
        assert (list(await stopped.series()), log.exists()) == (["a"], True)
        nursery.cancel_scope.cancel()


async def test_the_limit_of_the_node_is_a_part_of_the_link(running, autojump_clock):
    async with running(Wire("a", 1e6, full=False), limit_bps=10**6) as pba:
        assert await pba.predict_rate("a", 1e6)


async def test_a_move_makes_room_for_another_until_its_guest_would_suffer(running, autojump_clock):
    plain, pipe = MigrationFlow("a", "db"), Pipe()
    due = MigrationFlow("a", "web", size_bytes=1e8, deadline_at=time.time() + 100)
    async with running(Wire("a", 1e6)) as pba:
        with pba.register_migration("1", plain):
            pba.attach_stream(SimpleNamespace(service="vm.disk.1", sending=pipe))
            await trio.sleep(2)
            assert pipe.rate == 0
            with pba.register_migration("2", due):
                await trio.sleep(2)
                assert 0 < pipe.rate < 1e5
                PredictedLink(**(await pba.view(0, {}))[0])
                plain.begin_final_phase()
                await trio.sleep(2)
                assert pipe.rate == 0


@pytest.mark.parametrize(
    ("coding", "wire_bytes"),
    [
        (CompressionReport(), 2000),
        # The engine reports a delta chunk under its codec as well.
        (
            CompressionReport(
                raw=CodecTotals(1, 1000, 1000),
                zstd=CodecTotals(1, 1000, 10),
                delta=CodecTotals(1, 1000, 10),
            ),
            1010,
        ),
    ],
)
def test_a_transfer_counts_each_wire_byte_once(coding, wire_bytes):
    transfer = SimpleNamespace(
        peer="a",
        id=b"1",
        options=SimpleNamespace(deadline_at=None, floor_bps=0),
        counters=TransferCounters(Totals(bytes_moved=2000, coding=coding.as_json()), "sent"),
    )
    assert TransferFlow(transfer, 1).sent_bytes() == wire_bytes


async def test_a_history_that_cannot_be_kept_costs_one_warning(
    running, autojump_clock, tmp_path, caplog
):
    (tmp_path / "dwcp" / "links.db").mkdir(parents=True)
    async with running(Wire("a", 1e6)) as pba:
        assert await pba.predict_rate("a", 1e6)
    assert caplog.text.count("cannot store") == 1


async def test_the_history_is_bounded_and_has_one_row_a_second(tmp_path, monkeypatch):
    monkeypatch.setattr(history, "MAX_ROWS", 3)
    kept = History(tmp_path / "links.db", DataDirectory(tmp_path))
    await kept.open()
    await kept.add([("a", Point(at // 2, 1.0, None, None)) for at in range(10)])
    assert [point.at for point in (await kept.latest(10))["a"]] == [2, 3, 4]
    await kept.close()
