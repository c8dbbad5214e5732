"""A guest is thawed however its freeze ends."""

import contextlib

import pytest
import trio

from novacron.vm.errors import VmConflictError, VmUnresponsiveError
from novacron.vm.qemu import freeze
from novacron.vm.qemu.freeze import FilesystemFreezer
from tests.waiting import DEADLINE


class Agent:
    """Executes every command, but its answers to those in *lost* do not arrive in time."""

    def __init__(self, status="thawed", lost=()):
        self.status = status
        self.lost = set(lost)
        self.reachable = True

    @contextlib.asynccontextmanager
    async def reserved(self):
        yield self

    async def call(self, command, within):
        await trio.lowlevel.checkpoint()
        verb = command.removeprefix("guest-fsfreeze-")
        if self.reachable:
            self.status = {"freeze": "frozen", "thaw": "thawed"}.get(verb, self.status)
        if verb in self.lost or not self.reachable:
            raise VmUnresponsiveError("no answer")
        return self.status


async def test_a_cancelled_block_thaws(tmp_path):
    agent = Agent()
    with trio.CancelScope() as scope:
        async with FilesystemFreezer(agent, tmp_path, "web").frozen() as frozen:
            assert (frozen, agent.status) == (True, "frozen")
            scope.cancel()
            await trio.sleep_forever()
    assert agent.status == "thawed"


async def test_a_freeze_that_times_out_is_thawed_too(tmp_path):
    agent = Agent(lost={"freeze"})
    async with FilesystemFreezer(agent, tmp_path, "web").frozen() as frozen:
        assert not frozen
    assert agent.status == "thawed"


async def test_a_freeze_in_progress_is_waited_for_instead_of_refusing_a_migration(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(freeze, "THAW_WAIT_SECONDS", 1200.0)
    agent = Agent()
    freezer, found = FilesystemFreezer(agent, tmp_path, "web"), []

    async def check():
        await freezer.check_thawed()
        found.append(agent.status)

    async with trio.open_nursery() as nursery, freezer.frozen():
        nursery.start_soon(check)
        await trio.sleep(3 * freeze.THAW_POLL_SECONDS)
    assert found == ["thawed"]


async def test_the_operators_own_freeze_stays(tmp_path):
    agent = Agent("frozen")
    async with FilesystemFreezer(agent, tmp_path, "web").frozen() as frozen:
        assert frozen
    assert agent.status == "frozen"


@pytest.mark.parametrize("node_restarts", [False, True])
async def test_a_failed_thaw_is_retried(tmp_path, monkeypatch, node_restarts):
    monkeypatch.setattr(freeze, "RETRY_INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(freeze, "THAW_WAIT_SECONDS", 1200.0)
    agent = Agent()
    freezer = FilesystemFreezer(agent, tmp_path, "web")
    async with trio.open_nursery() as nursery:
        if not node_restarts:
            nursery.start_soon(freezer.run)
        async with freezer.frozen():
            agent.reachable = False
        with pytest.raises(VmConflictError):
            await freezer.check_thawed()
        if node_restarts:
            nursery.start_soon(FilesystemFreezer(agent, tmp_path, "web").run)
        agent.reachable = True
        with trio.fail_after(DEADLINE):
            while True:
                if not await trio.Path(tmp_path / freeze.MARKER).exists():
                    break
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    assert agent.status == "thawed"
