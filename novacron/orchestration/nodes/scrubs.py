"""The task that scrubs this node's etcd, while no fail-over VM depends on the quorum."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from novacron.cluster.fence.core import EXTENSION_SECONDS
from novacron.errors import NovaCronError
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.departures import Departures
from novacron.tasks.queue import Task, TaskContext, Tasks
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Traits
from novacron.vm.errors import VmUnavailableError

RENEW_SECONDS: Final = EXTENSION_SECONDS / 4
DEADLINE_SECONDS: Final = 3600.0


class Scrub(TaskArguments):
    KIND = "cluster.scrub"
    TRAITS = Traits(
        title="Erasing unencrypted secrets from etcd's files on {}",
        report="plain",
        resource=None,
        visible_to="no member",
        takes_slot=False,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )


class Scrubs:
    def __init__(self, context: NodeContext, tasks: Tasks, departures: Departures) -> None:
        self._context = context
        self._tasks = tasks
        self._departures = departures
        self._lock = trio.Lock()
        tasks.register(Scrub, self._run)

    async def submit(self, caller: str) -> Task:
        return await self._tasks.enqueue(
            Scrub(),
            self._context.own.name,
            caller=caller,
            deadline_seconds=DEADLINE_SECONDS,
        )

    async def _run(self, task: TaskContext, arguments: Scrub) -> None:
        state, files = self._context.state, []
        if state is not None and not state.is_standalone:
            scrub = await state.scrub()
            async with self._lock:
                files = await scrub.find_files()
                if files or scrub.is_half_done:
                    with scrub.announced():
                        task.progress("checking etcd's members")
                        await scrub.check()
                        work = partial(scrub.run, files, task.progress, self._extend_leases)
                        await self._with_long_leases(work)
        await task.commit(result={"files": len(files)})

    async def _with_long_leases(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run *work* only while every node confirms that its VMs can do without a quorum."""
        failures: list[NovaCronError] = []

        async def renew() -> None:
            while True:
                await trio.sleep(RENEW_SECONDS)
                await self._extend_leases()

        async def run_first_to_end(function: Callable[[], Awaitable[None]]) -> None:
            try:
                await function()
            except NovaCronError as exc:
                failures.append(exc)
            nursery.cancel_scope.cancel()

        await self._extend_leases()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_first_to_end, renew)
            nursery.start_soon(run_first_to_end, work)
        if failures:
            raise failures[0]

    async def _extend_leases(self) -> None:
        if missing := await self._departures.extend_all_leases():
            raise VmUnavailableError(
                "cannot scrub etcd's files",
                why="fail-over VMs could pause, because these nodes have not extended their "
                f"leases: {', '.join(missing)}",
                remedy="start them or remove them with `novacron node remove`, then run the command again",
            )
