"""What graphs show."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import trio

from novacron.api.operations.response_models import UsageHistory
from novacron.orchestration.metrics import usage
from novacron.orchestration.metrics.history import UsageSampleHistory

NOON, DAY = 1_800_000_000, 86400


def shown(history: UsageSampleHistory, span: str, now: float) -> dict[int, float | None]:
    view = UsageHistory.model_validate(history.samples_as_json("web", span, now))
    return {sample.at - NOON: sample.cpu_percent for sample in view.samples}


def sampled(*samples: tuple[int, int]) -> UsageSampleHistory:
    history = UsageSampleHistory()
    for seconds, value in samples:
        history.add_sample("web", "cpu_percent", value, NOON + seconds)
    return history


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
    file.write_bytes(sampled((0, 1)).dump()[:-9])
    # The second run samples nothing: what it shows it has read.
    for interval in (0.01, DAY):
        monkeypatch.setattr(usage, "SAMPLE_INTERVAL_SECONDS", interval)
        run = usage.UsageSampler(SimpleNamespace(guests={}), file)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run.controller.run)
            while all(one["cpu_percent"] is None for one in run.view("day")["samples"]):
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        await run.save()
    assert caplog.text.count("discarding") == 1


def test_the_graphs_of_one_vm_fill_those_of_another_node() -> None:
    source, destination = sampled((0, 1), (300, 2)), sampled((-300, 9), (600, 3))
    source.add_sample("db", "cpu_percent", 5, NOON)
    destination.load(source.dump(), "web")
    destination.add_sample("web", "cpu_percent", 5, NOON + 615)
    assert shown(destination, "day", NOON + 900) == {-300: 9, 0: 1, 300: 2, 600: 4}
    assert destination.dump("db") == UsageSampleHistory().dump()
