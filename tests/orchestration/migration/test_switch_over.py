"""Steps of the switch-over overlap, yet a failure in any leaves exactly one running copy."""

import pytest
import trio

from novacron.errors import NetworkError
from novacron.orchestration.migration import destination
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.live import migration, mirroring
from novacron.vm.storage import block_nodes, nbd
from tests.orchestration.migration.test_migrations import move, nothing_is_left, runs
from tests.orchestration.qemu_host import create, failure, until

pytestmark = pytest.mark.slow


async def migrate(parts):
    return await parts.migration.migrate(MigrateVm(vm="web", to="b"), "test")


async def is_back_on(source, other):
    await until(lambda: not source.tasks.list("active"), "the end of all tasks")
    await until(lambda: nothing_is_left(other), "the end of what was prepared")
    return await runs(source) and source.inventory.find_vm("web").move is None


async def test_a_failure_before_the_takeover_leaves_the_guest_at_the_source(hosts, monkeypatch):
    board = hosts[0].peers.board
    wait_completed, complete_mirrors = migration.wait_completed, mirroring.complete_mirrors

    async def cut_the_link(guest, *poll_seconds):
        await wait_completed(guest, *poll_seconds)
        if not poll_seconds:  # The source's call.
            assert a.inventory.find_vm("web").move.state == "leaving"
            board.broken = True
            raise NetworkError("the link is cut")

    async def break_a_mirror(guest, mirrors):
        job = {"device": mirroring.JOB_PREFIX + mirrors[0].name, "force": True}
        await guest.execute("block-job-cancel", job)
        await complete_mirrors(guest, mirrors)

    async def fail_the_last_flush(export):
        if any(guest.migration_status == "completed" for guest in b.power.guests.values()):
            raise nbd.server_error("Input/output error")

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        # The VM is recorded as leaving, but the destination was not asked and need not answer.
        with monkeypatch.context() as patched:
            patched.setattr(migration, "wait_completed", cut_the_link)
            assert (await failure(a, await migrate(a)))["what"] == "the link is cut"
        assert (await runs(a), await runs(b), a.tasks.list("active")) == (True, False, [])
        board.mend()
        assert await is_back_on(a, b)

        with monkeypatch.context() as patched:
            patched.setattr(mirroring, "complete_mirrors", break_a_mirror)
            assert "cannot mirror" in (await failure(a, await migrate(a)))["what"]
        assert await is_back_on(a, b)

        with monkeypatch.context() as patched:
            patched.setattr(nbd.Export, "flush", fail_the_last_flush)
            await failure(a, await migrate(a))
            assert await is_back_on(a, b)

        # Nothing is left in QEMU, and without early writes the pause has no second job.
        [guest] = a.power.guests.values()
        commands, execute = [], guest.execute

        async def note(command, *arguments, **options):
            commands.append(command)
            return await execute(command, *arguments, **options)

        monkeypatch.setattr(guest, "execute", note)
        monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
        await move(a, "b")
        assert "block-dirty-bitmap-add" in commands
        assert "blockdev-backup" not in commands
        assert await runs(b)


@pytest.mark.parametrize("dies", ["source", "destination"])
async def test_a_node_that_dies_while_the_last_pages_travel(hosts, monkeypatch, dies):
    monkeypatch.setattr(destination, "PEER_TIMEOUT_SECONDS", 1.0)
    wait_completed = migration.wait_completed
    reached, go_on = trio.Event(), trio.Event()

    async def hold_the_source(guest, *poll_seconds):
        await wait_completed(guest, *poll_seconds)
        if not poll_seconds:
            reached.set()
            await go_on.wait()

    monkeypatch.setattr(migration, "wait_completed", hold_the_source)
    dying, surviving = hosts[:2] if dies == "source" else hosts[1::-1]
    async with surviving.running() as survivor:
        async with dying.running() as first:
            a, b = (first, survivor) if dies == "source" else (survivor, first)
            await create(a, "web")
            await migrate(a)
            with trio.fail_after(60):
                await reached.wait()
            assert (await runs(a), await runs(b)) == (False, False)
        go_on.set()
        async with dying.running() as second:
            a, b = (second, survivor) if dies == "source" else (survivor, second)
            await until(lambda: a.inventory.find_vm("web").move is None, "the decision")
            assert await is_back_on(a, b)
