"""While the memory of a guest is on its way: what that takes of the host, and a node that dies."""

import pytest

from novacron.orchestration.migration import incoming
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.errors import VmCapacityError
from tests.orchestration.migration.test_migrations import move, nothing_is_left, runs
from tests.orchestration.qemu_host import create, until

pytestmark = pytest.mark.slow


async def move_slowly(parts):
    task = await parts.migration.migrate(MigrateVm(vm="web", to="b", limit_bps=1000), "test")
    await until(
        lambda: "sending memory" in str(parts.tasks.view(task.id)["progress"]), "its memory"
    )
    return task


async def test_pages_that_are_kept_take_memory_that_no_machine_gets(hosts):
    async with hosts[0].running() as a, hosts[1].running():
        size = (await create(a, "web")).memory_bytes
        a.admission.capacity.memory_limit_bytes = 2 * size
        task = await move_slowly(a)
        assert a.admission.view(a.power.running())["memory_committed_bytes"] == 2 * size
        with pytest.raises(VmCapacityError, match="for migrations"):
            await create(a, "db")
        await a.tasks.cancel(task.id)
        await create(a, "db")


@pytest.mark.parametrize("dies", [0, 1], ids=["source", "destination"])
async def test_a_node_that_dies_meanwhile_leaves_the_guest_where_it_was(hosts, monkeypatch, dies):
    monkeypatch.setattr(incoming, "PEER_TIMEOUT_SECONDS", 1.0)
    async with hosts[1 - dies].running() as alive:
        async with hosts[dies].running() as dying:
            a = alive if dies else dying
            await create(a, "web")
            await move_slowly(a)
        async with hosts[dies].running() as back:
            a, b = (alive, back) if dies else (back, alive)
            await until(lambda: not (a.tasks.list("active") or b.tasks.list("active")), "the end")
            await until(lambda: nothing_is_left(b), "the end of what was prepared")
            assert await runs(a)
            monkeypatch.undo()
            await move(a, "b")
