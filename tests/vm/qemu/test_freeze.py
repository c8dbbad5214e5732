"""A guest is thawed however its freeze ends, and only the thaw says that it has held."""

import contextlib

import pytest
import trio

from novacron.vm.errors import VmConflictError, VmUnresponsiveError
from novacron.vm.qemu import freeze
from novacron.vm.qemu.freeze import FilesystemFreezer
from novacron.vm.qemu.guest_agent import GuestAgent
from tests.vm.qemu.freezing_agent import HOLD_EXPIRED, FreezingAgent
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
        return self.status if verb == "status" else 1


async def test_a_cancelled_block_thaws(tmp_path):
    agent = Agent()
    with trio.CancelScope() as scope:
        async with FilesystemFreezer(agent, tmp_path, "web").frozen() as frozen:
            assert agent.status == "frozen"
            scope.cancel()
            await trio.sleep_forever()
    assert (frozen.has_held, agent.status) == (False, "thawed")


async def test_a_freeze_that_times_out_is_thawed_too(tmp_path):
    agent = Agent(lost={"freeze"})
    async with FilesystemFreezer(agent, tmp_path, "web").frozen() as frozen:
        pass
    assert not frozen.has_held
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


async def test_the_operators_own_freeze_stays_and_does_not_count(tmp_path):
    agent = Agent("frozen")
    async with FilesystemFreezer(agent, tmp_path, "web").frozen() as frozen:
        pass
    assert not frozen.has_held
    assert "another client" in frozen.failure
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


@pytest.mark.parametrize(
    ("behaviour", "still_frozen", "failure"),
    [
        ({}, 2, ""),
        ({}, 3, ""),
        ({"thaw": HOLD_EXPIRED}, 2, "couldn't hold writes: fsfreeze is limited up to 10 seconds)"),
        ({"thaw": None}, 2, "did not answer the request to thaw"),
        ({"thaw": True}, 2, "0 of 2 were still frozen"),
        ({}, 0, "rebooted or was thawed meanwhile (0 of 2"),
        ({}, 1, "1 of 2 were still frozen"),
        ({"volumes": 0}, 0, "has none that its agent can freeze"),
        ({"freeze": "timeout when try to receive Frozen event"}, 2, "receive Frozen event"),
        ({"freeze": None}, 2, "did not answer the request to freeze"),
        ({"status": "Command guest-fsfreeze-status has been disabled"}, 0, "has been disabled"),
    ],
)
async def test_the_thaw_decides_whether_a_freeze_has_held(
    tmp_path, caplog, behaviour, still_frozen, failure
):
    freezer = FilesystemFreezer(GuestAgent(tmp_path / "agent", "web"), tmp_path, "web")
    async with FreezingAgent(**behaviour).listening(tmp_path / "agent") as agent:
        async with freezer.frozen() as outcome:
            agent.frozen, held_early = still_frozen, outcome.has_held
        await freezer.check_thawed()
    assert (held_early, outcome.has_held, agent.frozen) == (False, not failure, 0)
    assert failure in outcome.failure
    assert caplog.messages == outcome.notes()
    assert len(caplog.messages) == bool(failure)


async def test_a_freeze_that_an_earlier_run_left_does_not_count_and_is_thawed(tmp_path):
    agent = Agent("frozen")
    (tmp_path / freeze.MARKER).touch()
    async with FilesystemFreezer(agent, tmp_path, "web").frozen() as outcome:
        pass
    assert (outcome.has_held, agent.status) == (False, "thawed")
    assert "earlier freeze" in outcome.failure
