"""Operators see of moves what became of them, and how far they are."""

from collections import Counter

from novacron.orchestration.migration import metrics
from novacron.orchestration.requests import MigrateVm
from tests.orchestration.qemu_host import create, ended, failure, until


async def test_every_move_is_counted_once_by_how_it_ended(hosts):
    before = Counter(metrics.MIGRATIONS.values)
    sent = Counter(metrics.BYTES.values)
    moved = sum(metrics.SECONDS.values.get((), ([0], 0))[0])
    board = hosts[0].peers.board
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        wanted = MigrateVm(vm="web", to="b")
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
        await ended(b, await b.migration.migrate(MigrateVm(vm="web", to="a"), "test"))
    assert Counter(metrics.MIGRATIONS.values) - before == {("done",): 2, ("cancelled",): 1}
    assert (Counter(metrics.BYTES.values) - sent).keys() == {("memory",), ("disks",)}
    assert sum(metrics.SECONDS.values[()][0]) == moved + 1
