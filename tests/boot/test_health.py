"""A check that hangs counts against its component, unless the whole node is starved."""

from types import SimpleNamespace

import pytest
import trio

from novacron.boot.health import HealthMonitor
from novacron.boot.options import HealthOptions
from novacron.component import HEALTHY, Health, HealthDepth, HealthState


@pytest.mark.parametrize(
    ("starved", "expected"), [(False, HealthState.UNHEALTHY), (True, HealthState.UNKNOWN)]
)
@pytest.mark.parametrize("has_own_timeout", [False, True])
async def test_a_deep_check_without_an_answer(autojump_clock, starved, expected, has_own_timeout):
    async def health_check(depth):
        if starved:
            # Time passes, and no task gets to run.
            autojump_clock.jump(depth.deadline * (0.7 if has_own_timeout else 1))
        if has_own_timeout:
            await trio.sleep(0 if starved else 0.7 * depth.deadline)
            return Health(HealthState.UNHEALTHY, "no test connection")
        return await trio.sleep_forever()

    component = SimpleNamespace(health_check=health_check)

    class Unit(SimpleNamespace):
        __hash__ = object.__hash__

    unit = Unit(serving=True, component=component, record_health=lambda depth, health: None)
    health = await HealthMonitor(None, None).check(unit, HealthDepth.DEEP, fresh=True)
    assert health.state is expected


async def test_a_shorter_interval_does_not_wait_for_the_longer_one_to_end(autojump_clock):
    checked = trio.Event()

    async def health_check(depth):
        if depth is HealthDepth.DEEP:
            checked.set()
        return HEALTHY

    class Unit(SimpleNamespace):
        __hash__ = object.__hash__

    component = SimpleNamespace(health_check=health_check)
    unit = Unit(serving=True, component=component, record_health=lambda depth, health: None)
    daily = HealthOptions(interval=86400, deep_interval=86400)
    monitor = HealthMonitor(SimpleNamespace(units={"one": unit}), daily)
    with trio.fail_after(3600):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(monitor.run)
            await trio.sleep(1)
            monitor.reconfigure(HealthOptions())
            await checked.wait()
            nursery.cancel_scope.cancel()


async def test_checks_stay_in_step_however_long_each_takes(autojump_clock):
    class Unit(SimpleNamespace):
        __hash__ = object.__hash__

    def unit_that_takes(seconds):
        async def health_check(depth):
            unit.checks.append((round(trio.current_time() - began), depth is HealthDepth.DEEP))
            await trio.sleep(seconds)
            return HEALTHY

        component = SimpleNamespace(health_check=health_check)
        unit = Unit(serving=True, component=component, record_health=lambda *_: None, checks=[])
        return unit

    await trio.sleep(0.1)  # So that sums of the intervals are rounded.
    units, began = {"quick": unit_that_takes(0), "slow": unit_that_takes(0.9)}, trio.current_time()
    with trio.move_on_after(305):
        await HealthMonitor(SimpleNamespace(units=units), HealthOptions()).run()
    expected = [(second, second % 30 == 0) for second in range(10, 301, 10)]
    assert units["quick"].checks == units["slow"].checks == expected
