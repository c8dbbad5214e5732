"""What graphs show."""

from __future__ import annotations

import math
import os
from array import array
from pathlib import Path
from types import SimpleNamespace

import msgpack
import pytest
import trio

from novacron.api.operations.response_models import UsageHistory
from novacron.orchestration.vms.metrics import store, usage
from novacron.orchestration.vms.metrics.archive import LONG_SPANS, UsageArchive
from novacron.orchestration.vms.metrics.history import SPANS, UsageSampleHistory, rows_as_json
from novacron.orchestration.vms.metrics.store import UsageStore

NOON, DAY = 1_800_000_000, 86400
HOUR, MIDNIGHT = 3600, NOON // DAY * DAY


def shown(history: UsageSampleHistory, span: str, now: float) -> dict[int, float | None]:
    view = UsageHistory.model_validate(rows_as_json(history.rows("web", span), *SPANS[span], now))
    return {sample.at - NOON: sample.cpu_percent for sample in view.samples}


def sampled(*samples: tuple[int, int]) -> UsageSampleHistory:
    history = UsageSampleHistory()
    for seconds, value in samples:
        history.add_sample("web", "cpu_percent", value, NOON + seconds)
    return history


async def samples(kept: UsageStore, span: str, subject: str = "host") -> list:
    return (await kept.view(span, subject))["samples"]


async def cpu(kept: UsageStore, span: str) -> dict[int, float | None]:
    return {one["at"] - MIDNIGHT: one["cpu_percent"] for one in await samples(kept, span, "web")}


@pytest.fixture
def clock(monkeypatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=MIDNIGHT, wall=lambda: clock.now)
    monkeypatch.setattr(store, "clock", clock)
    return clock


def test_steps_hold_means_and_gaps_stay_gaps() -> None:
    history = sampled((0, 10), (15, 20), (30, 60), (900, 5))
    assert shown(history, "hour", NOON + 1000) == {0: 15, 30: 60, 900: 5}
    assert shown(history, "day", NOON + DAY - 1) == {0: 30, 900: 5}
    history.expire(NOON + DAY)
    assert shown(history, "day", NOON + DAY) == {900: 5}
    history.expire(NOON + DAY + 900)
    assert history.dump() == UsageSampleHistory().dump()


def test_a_clock_that_is_set_back_keeps_what_was_before() -> None:
    assert shown(sampled((0, 1), (900, 2), (300, 3)), "day", NOON + 900) == {0: 1, 300: 3}


async def test_graphs_begin_anew_after_damage_and_outlive_the_node(
    tmp_path: Path, monkeypatch, caplog
) -> None:
    file = tmp_path / "usage"
    file.write_bytes(damaged := sampled((0, 1)).dump()[:-9])
    # The second run samples nothing: what it shows it has read.
    for interval in (0.01, DAY):
        monkeypatch.setattr(usage, "SAMPLE_INTERVAL_SECONDS", interval)
        host = SimpleNamespace(
            power=SimpleNamespace(all_guests=list), inventory=SimpleNamespace(vms={})
        )
        run = usage.UsageSampler(host, file)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run.controller.run)
            while not any(
                one["cpu_percent"] is not None for one in await samples(run.store, "day")
            ):
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        await run.store.save()
    assert caplog.text.count("cannot parse") == 1
    assert (tmp_path / "usage-archive/host.day.unreadable-1").read_bytes() == damaged


def test_the_graphs_of_one_vm_fill_those_of_another_node() -> None:
    source, destination = sampled((0, 1), (300, 2)), sampled((-300, 9), (600, 3))
    source.add_sample("db", "cpu_percent", 5, NOON)
    destination.load(source.dump(), "web")
    destination.add_sample("web", "cpu_percent", 5, NOON + 615)
    assert shown(destination, "day", NOON + 900) == {-300: 9, 0: 1, 300: 2, 600: 4}
    assert destination.dump("db") == UsageSampleHistory().dump()


def day_of(means: dict[int, float]) -> dict[int, tuple[float, ...]]:
    return {(MIDNIGHT + at) // 300: (mean,) * 7 for at, mean in means.items()}


def test_a_year_falls_in_resolution_and_stays_small() -> None:
    archive = UsageArchive()
    for day in range(400):
        archive.absorb(day_of({day * DAY + hour * HOUR: day + hour for hour in range(24)}))
    week, month, year = (
        [row[0] for _, row in sorted(archive.rows(one).items())] for one in LONG_SPANS
    )
    assert year == [day + 11.5 for day in range(34, 400)]
    assert (len(month), month[-2:]) == (186, [399 + 17.5, 399 + 21.5])
    assert (len(week), week[-2:]) == (168, [399 + 22, 399 + 23])
    assert len(archive.dump()) < 26_000

    for wrong_clock in (-MIDNIGHT, 50 * 365 * DAY):
        archive.absorb(day_of({wrong_clock: 0}))
    assert len(set(year) & {row[0] for row in archive.rows("year").values()}) >= 364


def test_an_hour_that_the_day_has_half_dropped_keeps_its_mean() -> None:
    archive = UsageArchive()
    archive.absorb(day_of({0: 10, 1800: 30}))
    archive.absorb(day_of({1800: 30, DAY + 1500: 1}))
    assert archive.rows("week")[MIDNIGHT // HOUR][0] == 20


async def test_the_day_of_an_earlier_release_is_archived_after_a_long_stop(tmp_path, clock) -> None:
    means = array("f", [math.nan] * 286 + [10, 30]).tobytes()
    released = [["web", "cpu_percent", "day", means, MIDNIGHT // 300 + 1, 1]]
    (file := tmp_path / "usage").write_bytes(msgpack.packb(released))
    for days, expected in ((3, {0: 20, 3 * DAY: 3}), (200, {0: 20, 3 * DAY: 3, 200 * DAY: 200})):
        clock.now = MIDNIGHT + days * DAY
        for path in tmp_path.glob("usage-archive/*"):
            os.utime(path, (MIDNIGHT, MIDNIGHT))
        kept = UsageStore(file, lambda: ["web"])
        await kept.archive_if_due()
        kept.add("web", {"cpu_percent": days, "guest_memory_bytes": 1})
        await kept.save()
        assert await cpu(kept, "year") == expected
    assert await cpu(kept, "week") == {200 * DAY: 200}
    # Those releases refuse the whole file, and a migration's graphs, for a span that they lack.
    assert {(row[2], len(row[3]) // 4) for row in msgpack.unpackb(file.read_bytes())} == {
        ("hour", 120),
        ("day", 288),
    }


async def test_only_the_hosts_own_vms_keep_their_year(tmp_path, clock) -> None:
    kept = UsageStore(tmp_path / "usage", lambda: ["web"])
    for subject in ("web", "deleted"):
        kept.add(subject, {"cpu_percent": 1})
    for days, files in ((0, {"web", "deleted"}), (2, {"web"})):
        clock.now = MIDNIGHT + days * DAY
        kept.add("host", {"cpu_percent": 1})
        await kept.save()
        await kept.archive_if_due()
        assert set(os.listdir(tmp_path / "usage-archive")) == {"host", *files}
    assert await cpu(kept, "month") == {0: 1}


async def test_a_year_that_cannot_be_parsed_is_kept_aside_while_its_vm_exists(
    tmp_path, clock, caplog
) -> None:
    vms, folder = ["web"], tmp_path / "usage-archive"
    kept = UsageStore(tmp_path / "usage", lambda: vms)

    async def archive(subject: str, days: int = 1) -> dict[str, bytes]:
        clock.now += days * DAY
        kept.add(subject, {"cpu_percent": 1})
        await kept.save()
        await kept.archive_if_due()
        return {path.name: path.read_bytes() for path in folder.glob("web.*")}

    await archive("web")
    intact = (folder / "web").read_bytes()
    later, truncated, bad_step = b"usage 2\n" + intact[8:], intact[:-1], intact + bytes(36)
    (folder / "web").write_bytes(later)
    assert await cpu(kept, "year") == {DAY: 1}
    assert (folder / "web").read_bytes() == later, "a reader changes nothing"
    for content in (later, later, b"", truncated, b"third", bad_step):
        (folder / "web").write_bytes(content)
        aside = await archive("web")
    assert aside == {
        "web.unreadable-1": later,
        "web.unreadable-2": truncated,
        "web.unreadable-3": bad_step,
    }
    assert f"kept as {folder}/web.unreadable-1" in caplog.text
    assert await cpu(kept, "year") == {7 * DAY: 1}
    assert await archive("host", days=2) == aside, "the VM is only stopped"
    vms.clear()
    assert await archive("host") == {}


async def test_a_migration_keeps_aside_the_year_of_a_later_release(tmp_path, clock) -> None:
    kept = UsageStore(tmp_path / "usage", lambda: ["web"])
    kept.add("web", {"cpu_percent": 1})
    for sent in (b"", b"usage 2\n", b"usage 2\n"):
        await kept.import_history("web", UsageSampleHistory().dump(), sent)
    assert await cpu(kept, "month") == {0: 1}
    assert [path.read_bytes() for path in tmp_path.glob("usage-archive/web.*")] == [b"usage 2\n"]
