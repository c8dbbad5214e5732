"""A check that hangs counts against its component, unless the whole node is starved."""

from types import SimpleNamespace

import pytest
import trio

from novacron.boot.health import HealthMonitor
from novacron.component import HealthDepth, HealthState


@pytest.mark.parametrize(
    ("starved", "expected"), [(False, HealthState.UNHEALTHY), (True, HealthState.UNKNOWN)]
)
async def test_a_deep_check_without_an_answer(autojump_clock, starved, expected):
    async def health_check(depth):
        if starved:
            # Time passes, and no task gets to run.
            autojump_clock.jump(depth.deadline)
        await trio.sleep_forever()

    component = SimpleNamespace(health_check=health_check)

    class Unit(SimpleNamespace):
        __hash__ = object.__hash__

    unit = Unit(serving=True, component=component, note_health=lambda depth, health: None)
    health = await HealthMonitor(None, None).check(unit, HealthDepth.DEEP, fresh=True)
    assert health.state is expected
