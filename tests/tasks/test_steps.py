"""A task keeps its steps: bounded, over a restart, and without a write for each report."""

import trio
import trio.testing

from novacron.tasks.steps import MAX_STEPS, MAX_TEXT_CHARS, with_step
from novacron.tasks.table import STEPS_KIND
from tests.tasks.test_queue import Make, handle, tasks_on
from tests.waiting import DEADLINE


def test_a_step_lasts_until_the_text_changes():
    steps = ()
    for now, text in enumerate(("copying", "copying", "", "", "copying", "x" * 999)):
        steps = with_step(steps, text, now)
    assert [(one.text, one.started_at, one.finished_at) for one in steps] == [
        ("copying", 0, 2),
        ("copying", 4, 5),
        ("x" * MAX_TEXT_CHARS, 5, None),
    ]
    assert with_step(steps, "x" * 999, 6) is steps


def test_a_long_task_keeps_its_first_and_last_steps_and_counts_the_others():
    steps = ()
    for number in range(1000):
        steps = with_step(steps, str(number), number)
    half = MAX_STEPS // 2
    assert [int(one.text) for one in steps] == [*range(half), *range(1000 - half, 1000)]
    assert {one.text: one.omitted_before for one in steps if one.omitted_before} == {
        str(1000 - half): 1000 - MAX_STEPS
    }


async def test_steps_outlast_a_restart_and_progress_costs_no_write_or_event(tmp_path):
    async def handler(running):
        for done in range(500):
            running.progress("copying", done, done)
        running.progress("verifying")
        await running.commit()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, handler)
        task = await tasks.enqueue(Make(), "web")
        await tasks.wait_ended(task.id)
        assert await tasks.records.load(STEPS_KIND) == []
        events = (await tasks.events.read(0))["events"]
        assert [one["task"]["outcome"] for one in events] == ["waiting", "running", "done"]
        # Whoever follows this very task is woken for its progress, too.
        assert len((await tasks.events.read(0, name=task.id))["events"]) > 500
    async with tasks_on(tmp_path) as tasks:
        copying, verifying = tasks.view(task.id)["steps"]
    assert (copying["text"], verifying["text"]) == ("copying", "verifying")
    assert copying["finished_at"] == verifying["started_at"] <= verifying["finished_at"]


async def test_an_interrupted_task_shows_the_step_that_it_was_in(tmp_path, monkeypatch):
    monkeypatch.setattr("novacron.tasks.table.STEPS_INTERVAL_SECONDS", 0)

    async def handler(running):
        running.progress("copying")
        running.progress("verifying")
        await trio.sleep_forever()

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, handler)
        task = await tasks.enqueue(Make(), "web")
        with trio.fail_after(DEADLINE):
            while not await tasks.records.load(STEPS_KIND):
                await trio.lowlevel.checkpoint()
    for _ in range(2):
        async with tasks_on(tmp_path) as tasks:
            shown = tasks.view(task.id)
        assert shown["error"]["what"] == "Making web was interrupted"
        assert [(one["text"], one["finished_at"] is None) for one in shown["steps"]] == [
            ("copying", False),
            ("verifying", True),
        ]
