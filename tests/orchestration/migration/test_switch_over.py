"""Steps of the switch-over overlap, yet a failure in any leaves exactly one running copy."""

from unittest.mock import AsyncMock

import pytest
import trio

from novacron.errors import NetworkError
from novacron.orchestration.migration import (
    incoming,
    takeover,
)
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.routes import ClusterRoute
from novacron.vm.live import migration, mirroring, overlays
from novacron.vm.storage import block_nodes, nbd
from tests.orchestration.migration.test_migrations import move, nothing_is_left, runs
from tests.orchestration.qemu_host import create, failure, until
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow


async def migrate(parts):
    return await parts.migration.migrate(MigrateVm(vm="web", to="b"), "test")


async def is_back_on(source, other):
    await until(lambda: not source.tasks.list("active"), "the end of all tasks")
    await until(lambda: nothing_is_left(other), "the end of what was prepared")
    return await runs(source) and vm_named(source.inventory, "web").move is None


async def test_a_failure_before_the_takeover_leaves_the_guest_at_the_source(hosts, monkeypatch):
    board = hosts[0].peers.board
    wait_completed, complete_mirrors = migration.wait_completed, mirroring.complete_mirrors

    async def cut_the_link(guest, *poll_seconds):
        await wait_completed(guest, *poll_seconds)
        if guest in a.power.all_guests():
            assert vm_named(a.inventory, "web").move.state == "leaving"
            board.broken = True
            raise NetworkError("the link is cut")

    async def break_a_mirror(guest, mirrors):
        job = {"device": mirroring.JOB_PREFIX + mirrors[0].name, "force": True}
        await guest.execute("block-job-cancel", job)
        await complete_mirrors(guest, mirrors)

    async def fail_the_last_flush(export):
        if any(guest.state == "paused" for guest in a.power.all_guests()):
            raise nbd.server_error("Input/output error")

    async def die_in_a_flush(export):
        [waiting] = b.power.all_guests()
        await waiting.kill()
        raise trio.BrokenResourceError

    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        # The VM is recorded as leaving, but was not released, so the destination need not answer.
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

        with monkeypatch.context() as patched:
            patched.setattr(nbd.Export, "flush", die_in_a_flush)
            patched.setattr(takeover, "EXIT_SECONDS", 60.0)
            # Or the source might withdraw the migration first.
            patched.setattr(ClusterRoute, "call_off", AsyncMock())
            patched.setattr(incoming, "POLL_INTERVAL_SECONDS", 60.0)
            await failure(a, await migrate(a))
            assert await is_back_on(a, b)
        await until(lambda: not b.tasks.list("active"), "the end of the arrival")
        assert "QEMU exited" in b.tasks.list()[0]["error"]["what"]

        # Nothing is left in QEMU, and without early writes nothing is copied again.
        [guest] = a.power.all_guests()
        commands, execute = [], guest.execute

        async def note(command, *arguments, **options):
            commands.append(command)
            return await execute(command, *arguments, **options)

        monkeypatch.setattr(guest, "execute", note)
        monkeypatch.setattr(block_nodes, "misses_early_writes", lambda version: True)
        await move(a, "b")
        assert "block-dirty-bitmap-add" in commands
        assert "block-export-add" not in commands
        assert await runs(b)


@pytest.mark.parametrize("dies", ["source", "destination"])
async def test_a_node_that_dies_while_the_last_pages_travel(hosts, monkeypatch, dies):
    monkeypatch.setattr(incoming, "PEER_TIMEOUT_SECONDS", 1.0)
    wait_completed = migration.wait_completed
    reached, go_on, session = trio.Event(), trio.Event(), trio.CancelScope()

    async def hold_the_source(guest, *poll_seconds):
        await wait_completed(guest, *poll_seconds)
        if guest in a.power.all_guests():
            reached.set()
            await go_on.wait()

    async def take_until_the_session_ends(node, body):
        if not session.cancel_called:
            with session:
                return await take(node, body)
        raise NetworkError("the session has ended")

    monkeypatch.setattr(migration, "wait_completed", hold_the_source)
    dying, surviving = hosts[:2] if dies == "source" else hosts[1::-1]
    async with surviving.running() as survivor:
        async with dying.running() as first:
            a, b = (first, survivor) if dies == "source" else (survivor, first)
            await create(a, "web")
            take = hosts[1].peers.methods["vm.take"]
            hosts[1].peers.register_handler("vm.take", take_until_the_session_ends)
            await migrate(a)
            with trio.fail_after(DEADLINE):
                await reached.wait()
            # The destination has all of the VM and was asked to take it, but lacks the release.
            [waiting] = b.power.all_guests()
            await until((waiting.directory / overlays.PAUSE_MARKER).exists, "the last flush")
            await trio.sleep(0.2)
            assert (await runs(a), await runs(b)) == (False, False)
        session.cancel()
        go_on.set()
        async with dying.running() as second:
            a, b = (second, survivor) if dies == "source" else (survivor, second)
            await until(lambda: vm_named(a.inventory, "web").move is None, "the decision")
            assert await is_back_on(a, b)


async def test_a_destination_of_an_earlier_release_is_asked_only_after_the_release(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:
        serve, seen = dict(hosts[1].peers.methods), []

        async def prepare(node, body):
            return await serve["vm.prepare"](node, body) | {"can_await_release": False}

        async def take(node, body):
            [guest] = a.power.all_guests()
            move = vm_named(a.inventory, "web").move
            seen.append((body.pop("awaits_release"), move.state, guest.migration_status))
            return await serve["vm.take"](node, body)

        hosts[1].peers.methods |= {"vm.prepare": prepare, "vm.take": take}
        await create(a, "web")
        await move(a, "b")
        assert seen == [(False, "leaving", "completed")]
        assert await runs(b)


async def test_a_request_that_times_out_before_the_release_is_repeated(hosts):
    errors = [NetworkError("timed out")]

    def time_out_once(*place):
        if place == ("vm.take", "request") and errors:
            raise errors.pop()

    hosts[0].peers.board.passing = time_out_once
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "web")
        await move(a, "b")
        assert not errors
        assert await runs(b)
