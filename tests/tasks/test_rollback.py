"""A rollback that fails shows on its VM, and is finished before that VM's next task."""

import pytest
import trio

from novacron.tasks import queue
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from tests.tasks.plain_traits import PLAIN
from tests.tasks.test_queue import tasks_on
from tests.waiting import DEADLINE


class Fail(TaskArguments):
    KIND = "fail"
    TRAITS = PLAIN


class Work(TaskArguments):
    KIND = "work"
    TRAITS = PLAIN


class Stop(TaskArguments):
    KIND = "stop"
    TRAITS = PLAIN._replace(holds=PLAIN.holds._replace(despite_rollback=True))


class Remove(UndoStep):
    KIND = "remove_overlay"
    name: str


class Pool:
    """Rolls nothing back while it is unmounted."""

    def __init__(self):
        self.mounted = False
        self.done = []

    def register(self, tasks):
        tasks.register(Fail, self.fail)
        tasks.register(Work, self.work)
        tasks.register(Stop, self.work)
        tasks.register_undo(Remove, self.remove)

    async def fail(self, context, arguments):
        await context.record_undo(Remove(name="overlay"))
        raise VmInvalidError("it fails")

    async def work(self, context, arguments):
        self.done.append(arguments.KIND)
        await context.commit()

    async def remove(self, step):
        if not self.mounted:
            raise VmUnavailableError("pool fast is not mounted")
        self.done.append(step.name)


@pytest.fixture
def pool(monkeypatch):
    monkeypatch.setattr(queue, "ROLLBACK_RETRY_SECONDS", 3600.0)
    return Pool()


async def run(tasks, arguments, vm="web"):
    return await tasks.wait_ended((await tasks.enqueue(arguments, vm, holds=[vm])).id)


async def test_it_is_finished_before_the_next_task_of_its_vm(tmp_path, pool):
    async with tasks_on(tmp_path, prepare=pool.register, keep_tasks=10) as tasks:
        failed = await run(tasks, Fail())
        assert (await run(tasks, Work())).error["code"] == "vm.conflict"
        assert (await run(tasks, Stop())).state == "done"
        for _ in range(11):
            assert (await run(tasks, Work(), "db")).state == "done"
        assert tasks.pending_rollback("web").id == failed.id
        assert tasks.pending_rollback("db") is None
        pool.mounted, pool.done = True, []
        assert (await run(tasks, Work())).state == "done"
        assert (pool.done, tasks.pending_rollback("web")) == (["overlay", "work"], None)


async def test_it_outlasts_a_restart_and_finishes_by_itself(tmp_path, pool, monkeypatch):
    async with tasks_on(tmp_path, prepare=pool.register) as tasks:
        await run(tasks, Fail())
    monkeypatch.setattr(queue, "ROLLBACK_RETRY_SECONDS", 0.01)
    async with tasks_on(tmp_path, prepare=pool.register) as tasks:
        assert tasks.pending_rollback("web") is not None
        pool.mounted = True
        with trio.fail_after(DEADLINE):
            while tasks.pending_rollback("web"):
                await trio.sleep(0.01)
        assert pool.done == ["overlay"]


async def test_an_operator_can_abandon_it(tmp_path, pool):
    async with tasks_on(tmp_path, prepare=pool.register) as tasks:
        await tasks.cancel((await run(tasks, Fail())).id)
        pool.mounted = True
        assert (await run(tasks, Work())).state == "done"
        assert pool.done == ["work"]


async def test_a_task_that_is_cancelled_as_it_is_scheduled_does_not_run(tmp_path, pool):
    async with tasks_on(tmp_path, prepare=pool.register) as tasks:
        task = await tasks.enqueue(Work(), "web", holds=["web"])
        assert (await tasks.cancel(task.id))["state"] == "cancelled"
        assert pool.done == []
