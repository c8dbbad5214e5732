"""The audit log says how each task that somebody asked for has ended."""

import pytest
import trio

from novacron.data_directory import DataDirectory
from novacron.errors import VmConflictError
from novacron.security.audit.log import AuditLog
from novacron.security.audit.record import parse
from novacron.security.errors import AuditUnavailableError
from novacron.tasks.audit import audit_ends
from novacron.tasks.record import LastingEffect
from tests.tasks.test_queue import Make, Remove, handle, tasks_on
from tests.waiting import until


@pytest.fixture
def log(tmp_path):
    data = DataDirectory(tmp_path / "data")
    for directory in (data.audit, data.secrets):
        directory.mkdir(parents=True)
    audit = AuditLog(data)
    yield audit
    audit.close_blocking()


def written(log):
    files = sorted(log.directory.glob("audit-*.jsonl"))
    return [parse(line) for file in files for line in file.read_bytes().splitlines()]


def prepare(tasks):
    async def end_as_named(running):
        name = running.task.arguments["name"]
        if name == "fails":
            raise VmConflictError("cannot make it", why="it exists")
        if name == "succeeds":
            await running.commit()
            return
        lasting = LastingEffect(what="it is gone", remedy="") if name == "lasts" else None
        await running.record_undo(Remove(name=name), lasting=lasting)
        await trio.sleep_forever()

    handle(tasks, end_as_named)


async def start(tasks, name, caller="user:ada"):
    task = await tasks.enqueue(Make(name=name), f"shop_{name}", caller=caller)
    await until(lambda: any(one.undo or one.finished_at for one in tasks.matching(task.id)))
    return task.id


async def test_each_end_is_recorded_once_also_after_a_crash(tmp_path, log):
    async with tasks_on(tmp_path, prepare=prepare) as tasks:
        ids = [await start(tasks, name) for name in ("succeeds", "fails", "waits")]
        await tasks.cancel(ids[-1])
        ids += [await start(tasks, name) for name in ("hangs", "lasts")]
    async with tasks_on(tmp_path, prepare=prepare) as tasks:
        for _ in range(2):
            await audit_ends(tasks.records, log)
    records = written(log)
    assert [one["details"]["task"] for one in records] == ids
    assert {(one["action"], one["actor"]) for one in records} == {("task.end", "user:ada")}
    assert [(one["outcome"], one["details"]["state"]) for one in records] == [
        ("success", "done"),
        ("failure", "failed"),
        ("failure", "cancelled"),
        ("failure", "interrupted"),
        ("failure", "interrupted"),
    ]
    failed = records[1]["details"]
    assert (failed["name"], failed["kind"]) == ("shop_fails", Make.KIND)
    assert (failed["reason"], failed["why"]) == ("vm.conflict", "cannot make it: it exists")


async def test_the_tasks_of_the_node_and_of_schedules_are_left_out(tmp_path, log):
    async with tasks_on(tmp_path, prepare=prepare) as tasks:
        for caller in ("", "schedule:nightly"):
            for name in ("succeeds", "fails"):
                await start(tasks, name, caller)
        await audit_ends(tasks.records, log)
    assert written(log) == []


async def test_an_end_waits_until_the_log_can_be_written(tmp_path, log):
    async with tasks_on(tmp_path, prepare=prepare) as tasks:
        id = await start(tasks, "succeeds")
        (log.directory / "lock").mkdir()
        with pytest.raises(AuditUnavailableError):
            await audit_ends(tasks.records, log)
        (log.directory / "lock").rmdir()
        await audit_ends(tasks.records, log)
    assert [one["details"]["task"] for one in written(log)] == [id]
