"""A task that waits for another one passes on its progress, and takes it along when cancelled."""

import pytest
import trio

from novacron.tasks.children import run_child
from novacron.tasks.record import TaskArguments
from tests.network.conftest import until
from tests.tasks.plain_traits import PLAIN
from tests.tasks.test_queue import Make, handle, making, tasks_on


class Parent(TaskArguments):
    KIND = "parent"
    TRAITS = PLAIN


async def start_family(tasks, path, then, *, names_parent):
    async def run_parent(context, arguments):
        child = await tasks.enqueue(Make(name="file"), "child")
        done = await run_child(tasks, child, context if names_parent else None, context.progress)
        await context.commit(result=done.result)

    handle(tasks, making(path, then))
    tasks.register(Parent, run_parent)
    return await tasks.enqueue(Parent(), "parent")


async def copy_forever(context):
    context.progress("copying", 2, 2, "steps")
    await trio.sleep_forever()


async def test_a_parent_gets_the_result_of_its_child(tmp_path):
    async with tasks_on(tmp_path) as tasks:
        parent = await start_family(
            tasks, tmp_path, lambda context: context.commit(result={"id": 1}), names_parent=False
        )
        assert (await tasks.wait_ended(parent.id)).result == {"id": 1}


async def test_cancelling_a_parent_rolls_back_its_child(tmp_path):
    for names_parent in (False, True):
        async with tasks_on(tmp_path) as tasks:
            parent = await start_family(tasks, tmp_path, copy_forever, names_parent=names_parent)
            await until(lambda id=parent.id: tasks.view(id)["progress"]["text"] == "copying")
            await tasks.cancel(parent.id)
            assert {one["state"] for one in tasks.list()} == {"cancelled"}
            assert not (tmp_path / "file").exists()


async def test_a_stop_of_the_node_does_not_cancel_the_child_of_a_named_parent(tmp_path):
    async with tasks_on(tmp_path) as tasks:
        parent = await start_family(tasks, tmp_path, copy_forever, names_parent=True)
        await until(lambda: tasks.view(parent.id)["progress"]["text"] == "copying")
    async with tasks_on(tmp_path) as tasks:
        assert [one["error"]["code"] for one in tasks.list()] == ["task.cut_off"] * 2


@pytest.mark.parametrize("is_child_first", [False, True])
async def test_a_child_that_stops_with_its_node_is_rolled_back_at_the_next_start(
    tmp_path, is_child_first
):
    """Its parent cancels it meanwhile, which must neither hang nor end it without a rollback."""
    is_copying = trio.Event()

    async def wait_for(condition):
        with trio.CancelScope(shield=True):
            await until(condition)

    async def copy(context):
        is_copying.set()
        try:
            await trio.sleep_forever()
        finally:
            if not is_child_first:
                await wait_for(lambda: context.cancelled)

    async def run_parent(context, arguments):
        child = await tasks.enqueue(Make(name="file"), "child")
        try:
            await trio.sleep_forever()
        finally:
            if is_child_first:
                await wait_for(lambda: tasks._entries[child.id].scope is None)
            await run_child(tasks, child)

    async with tasks_on(tmp_path) as tasks:
        handle(tasks, making(tmp_path, copy))
        tasks.register(Parent, run_parent)
        await tasks.enqueue(Parent(), "parent")
        await is_copying.wait()
    async with tasks_on(tmp_path) as tasks:
        assert [one["error"]["code"] for one in tasks.list()] == ["task.cut_off"] * 2
        assert not (tmp_path / "file").exists()


async def test_a_shielded_wait_for_a_task_that_cannot_start_ends_with_the_node(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("novacron.tasks.rollback.CLOSE_SECONDS", 0)
    async with tasks_on(tmp_path) as tasks:
        with tasks.shielded():
            tasks.close()
            child = await tasks.enqueue(Parent(), "child")
            await tasks.wait_ended(child.id)
