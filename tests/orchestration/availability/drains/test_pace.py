"""A drain begins another migration only while the hosts and the links have room for it."""

import pytest
import trio

from novacron.orchestration.availability.drains.pace import (
    OBSERVE_SECONDS,
    DrainPace,
    PacedMigration,
)


def migration(node="b", *, cpus=64, seconds=0.1, images=()):
    return PacedMigration(node, cpus, seconds, images)


async def begins(pace, one, within=60):
    with trio.move_on_after(within):
        await pace.begin(one)
    return one in pace.running


@pytest.fixture
def full():
    return set()


@pytest.fixture
def pace(full):
    return DrainPace(3, full.__contains__)


async def test_short_migrations_run_together_up_to_the_limit(autojump_clock, pace):
    first, *others, last = (migration() for _ in range(4))
    for one in (first, *others):
        assert await begins(pace, one, 0.01)
    assert not await begins(pace, last)
    pace.end(first, arrived=True)
    assert await begins(pace, last, 0.01)
    assert first.overlapped


async def test_a_full_link_gets_one_migration_at_a_time(autojump_clock, pace, full):
    full.add("b")
    first, second = migration(), migration("c")
    assert await begins(pace, first)
    assert not await begins(pace, second)
    pace.end(first, arrived=True)
    assert await begins(pace, second)
    assert not first.overlapped
    assert not second.overlapped


async def test_a_long_migration_first_shows_whether_it_fills_its_link(autojump_clock, pace):
    first, second = migration(seconds=60), migration()
    await pace.begin(first)
    assert not await begins(pace, second), "it is still being prepared"
    first.is_sending = lambda: True
    assert not await begins(pace, second, OBSERVE_SECONDS / 2)
    assert await begins(pace, second, OBSERVE_SECONDS)


async def test_a_destination_gets_no_more_migrations_than_it_has_cpus(autojump_clock, pace):
    await pace.begin(migration(cpus=1))
    assert not await begins(pace, migration(cpus=1))
    assert await begins(pace, migration("c", cpus=1))


async def test_a_node_imports_the_images_of_one_migration_at_a_time(autojump_clock, pace):
    await pace.begin(migration(images={"debian"}))
    assert not await begins(pace, migration(images={"alpine"}))
    assert await begins(pace, migration())


@pytest.mark.parametrize("arrived", [True, False])
async def test_an_image_is_sent_to_a_node_by_one_migration_at_a_time(autojump_clock, pace, arrived):
    first, second, third = (migration(images={"debian"}) for _ in range(3))
    await pace.begin(first)
    assert not await begins(pace, second)
    assert await begins(pace, migration("c", images={"debian"}))
    pace.end(first, arrived=arrived)
    assert await begins(pace, second)
    assert await begins(pace, third) == arrived
