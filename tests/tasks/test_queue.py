"""Tasks run at least once, and leave nothing half done."""

import contextlib

import pytest
import trio
import trio.testing

from novacron.config.schema import OrchestrationSettings
from novacron.data_directory import DataDirectory
from novacron.database.host_records import HostRecords, Put
from novacron.database.store import DatabaseFullError
from novacron.files.disk_full import RETRY_SECONDS
from novacron.tasks import queue
from novacron.tasks.events import Events
from novacron.tasks.queue import Tasks
from novacron.tasks.record import LastingEffect, TaskArguments, UndoStep
from novacron.vm.errors import VmInvalidError, VmNotFoundError, VmUnresponsiveError
from tests.tasks.plain_traits import PLAIN
from tests.waiting import DEADLINE, until


class Make(TaskArguments):
    KIND = "make"
    TRAITS = PLAIN
    name: str = ""


class Remove(UndoStep):
    KIND = "remove"
    name: str


def handle(tasks, handler):
    tasks.register(Make, lambda context, arguments: handler(context))


@contextlib.asynccontextmanager
async def tasks_on(path, *, prepare=lambda tasks: None, **settings):
    """The tasks of one run of a node; leaving it is the node's end, orderly or not."""
    records = HostRecords(path / "state.db", DataDirectory(path))
    await records.open()
    tasks = Tasks(records, Events(), OrchestrationSettings(**settings))
    tasks.records = records
    tasks.register_undo(Remove, lambda step: trio.Path(path / step.name).unlink(missing_ok=True))
    prepare(tasks)
    await tasks.open()
    async with trio.open_nursery() as nursery:
        await tasks.run(nursery)
        try:
            yield tasks
        finally:
            tasks.close()
            nursery.cancel_scope.cancel()
    await records.close()


def making(path, then):
    """A handler that makes a file, notes how to undo that, and then does *then*."""

    async def handler(running):
        name = running.task.arguments["name"]
        await running.record_undo(Remove(name=name))
        (path / name).write_text("made")
        await then(running)

    return handler


async def test_a_task_that_ends_keeps_what_it_made_and_its_record(tmp_path):
    async def then(running):
        running.progress("copying", 1, 2, "steps")
        await running.commit(Put("machine", "m1", "web", "{}"), result={"id": "m1"})

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, then))
        task = await tasks.enqueue(Make(name="disk"), "web", caller="token:x")
        ended = await tasks.wait_ended(task.id)
        assert (ended.state, ended.result, ended.undo) == ("done", {"id": "m1"}, ())
        assert await tasks.records.load("machine") == ["{}"]
        assert tasks.view(task.id[:6])["caller"] == "token:x"
    assert (tmp_path / "disk").read_text() == "made"


async def test_a_task_that_fails_takes_back_what_it_made_and_says_why(tmp_path):
    async def then(running):
        raise VmInvalidError("cannot make web", why="it is Tuesday", remedy="wait")

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, then))
        task = await tasks.enqueue(Make(name="disk"), "web", attempts=3)
        ended = await tasks.wait_ended(task.id)
        assert (ended.state, ended.attempts) == ("failed", 1)  # The same input fails again.
        assert ended.error["why"] == "it is Tuesday"
    assert not (tmp_path / "disk").exists()


async def test_a_task_is_tried_again_where_that_may_help(tmp_path, autojump_clock):
    async def then(running):
        if running.task.attempts < 3:
            raise VmUnresponsiveError("cannot reach it")
        await running.commit()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, then))
        task = await tasks.enqueue(Make(name="disk"), "web", attempts=5)
        ended = await tasks.wait_ended(task.id)
        assert (ended.state, ended.attempts) == ("done", 3)


async def test_a_cancelled_task_takes_back_what_it_made(tmp_path):
    async def then(running):
        await trio.sleep_forever()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, then))
        task = await tasks.enqueue(Make(name="disk"), "web")
        while not (tmp_path / "disk").exists():
            await trio.sleep(0.01)
        assert (await tasks.cancel(task.id))["state"] == "cancelled"
    assert not (tmp_path / "disk").exists()


async def test_what_a_stop_of_the_node_cut_off_is_taken_back_and_told(tmp_path):
    async def then(running):
        await trio.sleep_forever()

    handler = making(tmp_path, then)
    async with tasks_on(tmp_path) as tasks:
        handle(tasks, handler)
        task = await tasks.enqueue(Make(name="disk"), "web")
        again = await tasks.enqueue(Make(name="other"), "db", resumes=True)
        while not (tmp_path / "disk").exists() or not (tmp_path / "other").exists():
            await trio.sleep(0.01)
        seen = tasks.view(task.id)["version"]

    async def second(running):
        assert not (tmp_path / "other").exists()
        await running.commit()

    async with tasks_on(tmp_path, prepare=lambda tasks: handle(tasks, second)) as tasks:
        assert not (tmp_path / "disk").exists()
        assert tasks.view(task.id)["error"]["code"] == "task.cut_off"
        assert tasks.view(task.id)["version"] > seen
        assert (await tasks.wait_ended(again.id)).state == "done"


@pytest.mark.parametrize(
    ("end", "why"),
    [
        ("error", "cannot reach it"),
        ("bug", "Making web failed unexpectedly: KeyError"),
        ("cancel", "the cancellation came too late"),
        ("deadline", "Making web timed out: the deadline of 60 s was exceeded"),
        ("stop", "Making web was interrupted: the node stopped while the task was running"),
    ],
)
async def test_a_task_with_a_lasting_effect_says_so_however_it_ends(tmp_path, end, why):
    effect, lasts = LastingEffect(what="web has lost its disk", remedy="wait"), trio.Event()

    async def handler(running):
        await running.record_undo(Remove(name="one"), lasting=effect)
        await running.record_undo(Remove(name="two"))
        lasts.set()
        if end in ("error", "bug"):
            raise KeyError if end == "bug" else VmUnresponsiveError("cannot reach it")
        if end == "deadline":
            running._entry.scope.deadline = trio.current_time()
        await trio.sleep_forever()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, handler)
        task = await tasks.enqueue(Make(), "web", deadline_seconds=60)
        await lasts.wait()
        if end != "stop":
            await (tasks.cancel if end == "cancel" else tasks.wait_ended)(task.id)
    async with tasks_on(tmp_path) as tasks:
        view = tasks.view(task.id)
    assert view["state"] == "failed"
    remedy = "wait; see the node's log" if end == "bug" else "wait"
    assert view["error"] == {
        "what": effect.what,
        "why": why,
        "remedy": remedy,
        "code": "vm.conflict",
    }


async def test_a_hung_rollback_does_not_hold_up_the_stop_and_runs_at_the_next_start(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("novacron.tasks.rollback.CLOSE_SECONDS", 0)
    rolling_back = trio.Event()

    async def fail(running):
        raise VmInvalidError("it fails")

    async def hang(step):
        rolling_back.set()
        await trio.sleep(DEADLINE)
        pytest.fail("the stop waited for the rollback")

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, fail))
        tasks.register_undo(Remove, hang)
        task = await tasks.enqueue(Make(name="disk"), "web", caller="test", holds=["m1"])
        await rolling_back.wait()
    assert (tmp_path / "disk").exists()
    async with tasks_on(tmp_path) as tasks:
        assert tasks.view(task.id)["error"]["code"] == "task.cut_off"
        assert not (tmp_path / "disk").exists()


async def test_tasks_on_one_machine_take_turns(tmp_path):
    running_now, most = 0, 0

    async def handler(running):
        nonlocal running_now, most
        running_now += 1
        most = max(most, running_now)
        await trio.sleep(0.01)
        running_now -= 1
        await running.commit()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, handler)
        made = [await tasks.enqueue(Make(), "web", holds=["m1"]) for _ in range(4)]
        for task in made:
            assert (await tasks.wait_ended(task.id)).state == "done"
    assert most == 1


async def test_the_end_of_the_node_starts_no_task_that_waited(tmp_path):
    began = []

    async def prepare(running):
        began.append(running.task.subject)
        await trio.sleep_forever()

    async with tasks_on(tmp_path, prepare=lambda tasks: handle(tasks, prepare)) as tasks:
        for name in ("one", "two"):
            await tasks.enqueue(Make(), name, holds=["m1"])
        await until(lambda: began)
        await trio.testing.wait_all_tasks_blocked()
        # As where the nursery is cancelled before anybody closes the tasks.
        tasks.close = lambda: None
    assert began == ["one"]


async def test_a_watcher_is_told_of_the_next_version(tmp_path):
    go = trio.Event()

    async def handler(running):
        await go.wait()
        await running.commit()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, handler)
        task = await tasks.enqueue(Make(), "web")
        while tasks.view(task.id)["state"] != "running":
            await trio.sleep(0.001)
        version = tasks.view(task.id)["version"]
        assert (await tasks.watch(task.id, version, 0.01))["version"] == version
        go.set()
        assert (await tasks.watch(task.id, version, 60))["version"] > version


async def test_old_tasks_are_forgotten(tmp_path):
    async def handler(running):
        await running.commit()

    async with tasks_on(tmp_path, keep_tasks=10) as tasks:
        handle(tasks, handler)
        for _ in range(15):
            await tasks.wait_ended((await tasks.enqueue(Make(), "web")).id)
        assert len(tasks.list()) == 10
        assert len(await tasks.records.load("task")) == 10
        with pytest.raises(VmNotFoundError, match="no task"):
            tasks.view("nothing")


@pytest.mark.parametrize("safe_later", [False, True])
async def test_a_failed_rollback_of_an_earlier_release_is_repeated_only_if_that_is_safe(
    tmp_path, safe_later
):
    async def fail(*_, **__):
        raise VmInvalidError("the pool is full")

    async with tasks_on(tmp_path) as tasks:
        tasks.register_undo(Remove, fail)
        handle(tasks, making(tmp_path, fail))
        task = await tasks.enqueue(Make(name="disk"), "web")
        failed = await tasks.wait_ended(task.id)
        stored = failed.model_dump_json(exclude={"rollback_error"})
        await tasks.records.apply(Put("task", task.id, None, stored))

    def prepare(tasks):
        tasks.register_undo(
            Remove, lambda step: trio.Path(tmp_path / step.name).unlink(), safe_later=safe_later
        )

    async with tasks_on(tmp_path, prepare=prepare) as tasks:
        assert (tmp_path / "disk").exists() != safe_later
        assert (await tasks.wait_ended(task.id)).undo == ()


async def test_cancelling_an_interrupted_task_does_not_abandon_its_rollback(tmp_path):
    async def hang(running):
        made.set()
        await trio.sleep_forever()

    made = trio.Event()
    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, hang))
        task = await tasks.enqueue(Make(name="disk"), "web")
        await made.wait()
    records = HostRecords(tmp_path / "state.db", DataDirectory(tmp_path))
    await records.open()
    tasks = Tasks(records, Events(), OrchestrationSettings(), lambda: "its component is down")
    await tasks.open()
    async with trio.open_nursery() as running:
        async with trio.open_nursery() as cancelling:
            cancelling.start_soon(tasks.cancel, task.id)
            await trio.testing.wait_all_tasks_blocked()
            await tasks.run(running)
        running.cancel_scope.cancel()
    await records.close()
    [pending] = tasks.unfinished()
    assert [step.kind for step in pending.undo] == ["remove"]


async def test_a_slow_rollback_at_the_start_blocks_only_what_its_task_holds(tmp_path, monkeypatch):
    monkeypatch.setattr(queue, "START_WAIT_SECONDS", 0)
    pool_responds = trio.Event()

    async def remove(step):
        if step.name == "db":
            await pool_responds.wait()
        (tmp_path / step.name).unlink()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, lambda running: pool_responds.wait()))
        hung, other = [await tasks.enqueue(Make(name=vm), vm, holds=[vm]) for vm in ("db", "web")]
        await until(lambda: (tmp_path / "db").exists() and (tmp_path / "web").exists())

    def prepare(tasks):
        tasks.register_undo(Remove, remove)
        handle(tasks, making(tmp_path, lambda running: running.commit()))

    async with tasks_on(tmp_path, prepare=prepare) as tasks, trio.open_nursery() as nursery:
        nursery.start_soon(tasks.cancel, hung.id)
        behind, free = [await tasks.enqueue(Make(name=vm), vm, holds=[vm]) for vm in ("db", "web")]
        with trio.fail_after(DEADLINE):
            assert (await tasks.wait_ended(free.id)).state == "done"
            assert (await tasks.wait_ended(other.id)).state == "failed"
            assert [task.state for task in tasks.active("db")] == ["running", "waiting"]
            pool_responds.set()
            await tasks.wait_recovered(hung.id)
            assert (await tasks.wait_ended(hung.id)).state == "failed"
            assert (await tasks.wait_ended(behind.id)).state == "done"
    assert (tmp_path / "db").exists()
    assert (tmp_path / "web").exists()


async def test_a_task_that_cannot_be_saved_pauses_before_each_new_attempt(tmp_path, monkeypatch):
    events = []

    async def save(entry, task, changes=()):
        events.append("save")
        if events.count("save") < 3:
            raise DatabaseFullError("cannot save the task")
        await real_save(entry, task, changes)

    async def pause(seconds):
        events.append(seconds)
        await trio.lowlevel.checkpoint()

    async with tasks_on(tmp_path) as tasks:
        await trio.testing.wait_all_tasks_blocked()
        real_save = tasks._save_task
        monkeypatch.setattr(tasks, "_save_task", save)
        monkeypatch.setattr(trio, "sleep", pause)
        handle(tasks, lambda running: running.commit())
        task = await tasks.enqueue(Make(), "web")
        assert (await tasks.wait_ended(task.id)).state == "done"
    assert events == ["save", RETRY_SECONDS, "save", RETRY_SECONDS, "save"]
