"""The meter sees what stalls a loop."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from bench.nodes import loop_meter
from bench.nodes.loop_meter import Instrument, StallMeter

STALL = 0.1


class Clock:
    """Stands still but for what a test adds."""

    def __init__(self) -> None:
        self.nanoseconds = 1

    def perf_counter_ns(self) -> int:
        return self.nanoseconds


@pytest.fixture
def meter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StallMeter]:
    """Of a loop in which one task of two took :data:`STALL` for a step."""
    clock = Clock()
    monkeypatch.setattr(loop_meter, "time", SimpleNamespace(perf_counter_ns=clock.perf_counter_ns))
    meter = StallMeter(tmp_path / "meter")

    async def stalls() -> None:
        await trio.lowlevel.checkpoint()
        clock.nanoseconds += round(STALL * 1e9)
        await trio.lowlevel.checkpoint()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stalls)
            nursery.start_soon(trio.lowlevel.checkpoint)

    trio.run(main, instruments=[Instrument(meter.path)])
    yield meter
    meter.close()


def test_a_task_that_blocks_is_seen_with_its_name(meter: StallMeter) -> None:
    worst = meter.worst()
    assert worst.step == STALL
    assert "stalls" in worst.task
    assert worst.steps > 2


def test_a_reset_forgets(meter: StallMeter) -> None:
    meter.reset()
    assert meter.worst() == (0.0, 0.0, "", 0)
