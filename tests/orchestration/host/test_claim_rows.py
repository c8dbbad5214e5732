"""The table's columns of tasks, and its rows of merge, shutdown and fail-over, on a real node."""

import contextlib
from itertools import product
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.host.claim_rules import (
    READERS,
    TASKS,
    Use,
    Verdict,
    use_of_task,
    verdict,
)
from novacron.orchestration.nodes.shutdown import local
from novacron.orchestration.nodes.shutdown.calls import GuestsRequest
from novacron.orchestration.storage.requests import DeleteSnapshot
from novacron.tasks.kinds import traits_of
from novacron.tasks.kinds_snapshot import SNAPSHOT
from novacron.tasks.record import TaskArguments
from novacron.vm.errors import VmConflictError, VmError
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.host import test_claim_pairs
from tests.orchestration.host.test_claim_pairs import Stall
from tests.orchestration.qemu_host import create, do, until
from tests.orchestration.replicas import hurry, next_round
from tests.orchestration.sites.rounds.test_vms import idle
from tests.tasks.test_queue import tasks_on
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

uses = test_claim_pairs.uses

KINDS = (*(kind for kind in SNAPSHOT if use_of_task(kind) is not Use.CHANGE), "vm.any_other")
QUEUED = (Use.ROUND, Use.BACKUP, Use.EXPORT, Use.MERGE, Use.MOVE, Use.DRAIN)
"""Besides the tasks themselves, the uses that begin with a task that holds the VM."""


class Gates:
    """Tasks of any kind in a real queue, which do nothing until they are released."""

    def __init__(self, tasks):
        self._tasks, self._events = tasks, {}

    async def enqueue(self, kind, id):
        # The table is about a clone's original, which the task holds after the new VM.
        holds = [f"clone of {id}", id] if kind == "vm.clone" else [id]

        class Arguments(TaskArguments):
            KIND = kind
            TRAITS = traits_of(kind)

        self._tasks.register(Arguments, self._run)
        return await self._tasks.enqueue(Arguments(), "db", holds=holds)

    def _events_of(self, task):
        return self._events.setdefault(task.id, (trio.Event(), trio.Event()))

    async def _run(self, context, arguments):
        begun, released = self._events_of(context.task)
        begun.set()
        await released.wait()
        await context.commit()

    async def begin(self, kind, id):
        task = await self.enqueue(kind, id)
        await self._events_of(task)[0].wait()
        return task

    async def release(self, task):
        self._events_of(task)[1].set()
        return (await self._tasks.wait_ended(task.id)).state


async def test_the_queue_does_what_the_table_says_for_each_pair_of_tasks(tmp_path):
    assert set(map(use_of_task, KINDS)) == set(TASKS)
    async with tasks_on(tmp_path) as tasks:
        gates = Gates(tasks)
        for held, new in product(KINDS, repeat=2):
            holder, newcomer = await gates.begin(held, "db"), await gates.enqueue(new, "db")
            # A later task has run, so the queue had room and has passed the newcomer over.
            await gates.release(await gates.begin(new, "another"))
            waits = tasks.view(newcomer.id)["state"] == "waiting"
            expected = {verdict(use, use_of_task(held)) for use in (use_of_task(new), *QUEUED)}
            assert expected == {Verdict.WAITS if waits else Verdict.SHARES}, (held, new)
            assert [await gates.release(task) for task in (holder, newcomer)] == ["done", "done"]


@pytest.fixture
def power_button(monkeypatch):
    """The guest ignores it, and so stays for the next meeting."""
    monkeypatch.setattr(local, "request_shutdown", button := AsyncMock(return_value="ignored"))
    return button


async def shut_down(parts, id):
    await parts.local_shutdown.shut_down_guests("test", GuestsRequest(ids=(id,), timeout=DEADLINE))
    await until(lambda: id not in parts.local_shutdown._attempts, "the end of the attempt")
    parts.local_shutdown.release()


@pytest.mark.slow
async def test_the_uses_without_a_task_meet_each_task(host, power_button):
    async with host.running() as parts:
        vm, gates = await create(parts, "db", restart="no"), Gates(parts.tasks)
        await idle(parts)

        async def edit(text, refusals):
            try:
                await parts.vms.edit(EditVm(vm="db", description=text))
            except VmConflictError as exc:
                refusals.append(exc)

        for kind in KINDS:
            task, refusals = await gates.begin(kind, vm.id), []
            power_button.reset_mock()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(edit, kind, refusals)
                nursery.start_soon(shut_down, parts, vm.id)
                await until(lambda: parts.local_shutdown._attempts or power_button.called)
                await trio.testing.wait_all_tasks_blocked()
                assert vm_named(parts.inventory, "db").description != kind
                assert parts.power.claims.must_wait(Use.REPLICA, vm)
                found = {Use.SHUTDOWN: "shares" if power_button.called else "waits"}
                if parts.hosted.is_busy(vm.id):  # The fence then offers it to no other node.
                    found[Use.FAIL_OVER] = "refused"
                async with parts.power.claims.seized(Use.FAIL_OVER, vm.id):
                    is_done = await gates.release(task) == "done"
            found.setdefault(Use.FAIL_OVER, "shares" if is_done else "displaces")
            found[Use.EDIT] = "refused" if refusals else "waits"
            assert found == {use: verdict(use, use_of_task(kind)).value for use in found}, kind
            power_button.assert_called_once()


@contextlib.asynccontextmanager
async def reading(uses, reader, results):
    """Stall a *reader* during the block, and then add its result to *results*."""

    async def read():
        try:
            results.append(await uses.run(reader.value))
        except VmError:
            results.append("failed")

    await idle(uses.here)
    if reader is Use.REPLICA:
        await next_round(uses.here)
    with pytest.MonkeyPatch.context() as patch, trio.fail_after(4 * DEADLINE):
        stall = Stall(*uses.step_of(reader.value), patch)
        async with trio.open_nursery() as nursery:
            if reader is Use.REPLICA:
                await hurry(uses.here)
            else:
                nursery.start_soon(read)
            await stall.reached.wait()
            yield stall
            stall.released.set()


# Views exist only in pools whose overlays are not thin: see backups/test_views.py.
@pytest.mark.slow
@pytest.mark.parametrize(
    "reader", [one for one in READERS if one is not Use.VIEW], ids=lambda reader: reader.value
)
async def test_a_merge_a_shutdown_and_a_failover_meet_each_reader(uses, reader, power_button):
    parts, found, results = uses.here, {}, []
    id, driver = vm_named(parts.inventory, "db").id, driver_for(parts.pools, "local")

    async with reading(uses, reader, results) as stall:
        await shut_down(parts, id)
        power_button.assert_called_once()
        found[Use.SHUTDOWN] = "displaces" if stall.was_cancelled else "shares"

    async with reading(uses, reader, results) as stall:
        before = len(await driver.list_vm_volumes(id))
        if reader is Use.REPLICA:  # The task of a snapshot would displace it before the merge.
            await parts.overlays.merge_later(parts.inventory.get(id), ())
        else:
            await uses.change()
            await do(parts, parts.snapshots.delete, DeleteSnapshot(vm="db", snapshot="s0"))
        await until(lambda: not parts.tasks.active(id), "the merge")
        result = "shares" if len(await driver.list_vm_volumes(id)) == before else "waits"
        found[Use.MERGE] = "displaces" if stall.was_cancelled else result
    await idle(parts)
    assert len(await driver.list_vm_volumes(id)) == 1
    if reader is not Use.REPLICA:
        assert results == ["cancelled" if reader is Use.BACKUP else "done", "done"]

    async with reading(uses, reader, results := []) as stall:
        assert not parts.hosted.is_busy(id)
        await parts.hosted.drop(id)
        found[Use.FAIL_OVER] = "displaces" if stall.was_cancelled else "shares"
    assert found == {use: verdict(use, reader).value for use in found}
    if reader in (Use.ROUND, Use.BACKUP):
        assert results != ["done"], "it commits what a former owner has read"


@pytest.mark.slow
async def test_a_round_does_not_commit_if_the_vm_is_taken_over_while_it_awaits_the_lease(uses):
    uses.here.sender._fence.confirm_lease = lambda id, name: uses.here.hosted.drop(id)
    assert await uses.run("round") == "cancelled"
