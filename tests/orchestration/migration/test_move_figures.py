"""Operators see of moves what became of them, and how far they are."""

from collections import Counter

import pytest

from novacron.orchestration.migration import metrics
from novacron.orchestration.migration.messages import TakeResponse
from novacron.orchestration.migration.requests import MigrateVm
from tests.orchestration.qemu_host import create, ended, failure, until
from tests.orchestration.replicas import write


async def test_every_move_is_counted_once_by_how_it_ended(hosts):
    before = Counter(metrics.MIGRATIONS.values)
    sent = Counter(metrics.BYTES.values)
    moved = sum(metrics.SECONDS.values.get((), ([0], 0))[0])
    board = hosts[0].peers.board
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db")
        await write(a, "write -P 1 0 1M")
        wanted = MigrateVm(vm="db", to="b")
        task = await a.migration.migrate(wanted, "test")
        await until(lambda: b.inventory.vms, "its arrival")
        await a.tasks.cancel(task.id)
        await until(lambda: not b.inventory.vms, "the end of its arrival")
        # Only the second node knows that it arrived, until it can be asked.
        task = await a.migration.migrate(wanted, "test")
        board.cut = ("vm.take", "answer")
        await failure(a, task)
        board.mend()
        await until(lambda: not a.tasks.list("active"), "the end of all tasks")
        await ended(b, await b.migration.migrate(MigrateVm(vm="db", to="a"), "test"))
        # The task ends at its commit, a moment before the migration is counted.
        await until(lambda: sum(metrics.SECONDS.values.get((), ([0], 0))[0]) > moved, "the count")
        assert Counter(metrics.MIGRATIONS.values) - before == {("done",): 2, ("cancelled",): 1}
        assert (Counter(metrics.BYTES.values) - sent).keys() == {("memory",), ("disks",)}
        assert sum(metrics.SECONDS.values[()][0]) == moved + 1


@pytest.mark.parametrize(
    ("response", "resumed_at"),
    [
        ({"goes_on_after": 1, "responded_after": 4}, 104),
        ({"goes_on_after": 1, "responded_after": 10.001}, 101),
        ({"goes_on_after": 1}, 101),
        ({}, 110),
    ],
    ids=["travel", "faster clock", "earlier release", "repeated request"],
)
def test_the_downtime_ends_when_the_destination_resumed_the_guest(response, resumed_at):
    assert TakeResponse(**response).resumed_at(100, 110) == resumed_at
