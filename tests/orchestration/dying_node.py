"""Starts the task KIND with ARGUMENTS on the host ROOT, and dies as by kill -9 when it has given QEMU the
command MOMENT, or is about to for one that begins with a minus; at the change MOMENT to its records for
a number; after a move into or out of the trash for "move". "COMMAND#2" is the second such command."""

from __future__ import annotations

import json
import os
import signal
import sys
from pathlib import Path

import trio

from novacron.database.host_records import HostRecords
from novacron.tasks.kinds import traits_of
from novacron.tasks.record import TaskArguments
from novacron.vm.qemu.guest import Guest
from novacron.vm.storage.directory.trash import DirectoryTrash
from tests.integration.fork_server import run_forked
from tests.orchestration.qemu_host import Host, until
from tests.waiting import DEADLINE


def die_in_task(host, kind, moment, arguments, settings=None):
    """Have a run of the node, with *settings* for its VMs, end by kill -9 at *moment* of a task."""
    task = kind, json.dumps(arguments), moment, json.dumps(settings or {})
    done = run_forked([__name__, str(host.root), *task], timeout=2 * DEADLINE, one_stream=True)
    assert done.returncode == -signal.SIGKILL, done.stdout


def _die():
    os.kill(os.getpid(), signal.SIGKILL)


def _arm(moment: str) -> None:
    execute, apply = Guest.execute, HostRecords.apply
    moment, _, number = moment.partition("#")
    changes, commands_left = 0, int(number or 1)

    async def dying_execute(self, command, *arguments, **options):
        nonlocal commands_left
        commands_left -= moment.removeprefix("-") == command
        if moment == f"-{command}" and not commands_left:
            _die()
        found = await execute(self, command, *arguments, **options)
        if moment == command and not commands_left:
            _die()
        return found

    async def dying_apply(self, *arguments):
        nonlocal changes
        await apply(self, *arguments)
        changes += 1
        if moment == str(changes):
            _die()

    async def dying_move(*arguments):
        await move(*arguments)
        _die()

    if moment == "move":
        move, DirectoryTrash.move = DirectoryTrash.move, dying_move
    Guest.execute, HostRecords.apply = dying_execute, dying_apply  # type: ignore[method-assign]


async def _main(root: str, kind: str, arguments: str, moment: str, vm: str) -> None:
    async with Host(Path(root)).running(**json.loads(vm)) as parts:
        given = json.loads(arguments)
        held = given.get("id") or given["holder"]
        if "id" in given:
            await until(lambda: parts.power.state(held).has_qemu)
            await parts.power.state(held).guest.wait_connected(60)
        _arm(moment)
        stored = type(
            "Stored",
            (TaskArguments,),
            {"KIND": kind, "TRAITS": traits_of(kind), "model_config": {"extra": "allow"}},
        )
        # As the trash does: the clean-up of a restored VM must wait until that VM is on record.
        holds = [held, given["new_id"]] if "new_id" in given else [held]
        task = await parts.tasks.enqueue(stored(**given), "web", holds=holds, resumes=True)
        print(await parts.tasks.wait_ended(task.id))


if __name__ == "__main__":
    trio.run(_main, *sys.argv[1:])
