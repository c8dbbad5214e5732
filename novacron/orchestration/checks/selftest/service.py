"""The task of a cluster test: one at a time, in a project of its own."""

from __future__ import annotations

import contextlib
import secrets
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import VoterRequiredError
from novacron.errors import NovaCronError
from novacron.orchestration.checks.selftest import stages
from novacron.orchestration.checks.selftest.calls import PAUSE_SECONDS, Calls
from novacron.orchestration.checks.selftest.cleanup import Cleanup
from novacron.orchestration.checks.selftest.fsync import FsyncTimer
from novacron.orchestration.checks.selftest.guest_files import find_guest
from novacron.orchestration.checks.selftest.host_loads import HostLoads
from novacron.orchestration.checks.selftest.records import RUNS, RunRecord
from novacron.orchestration.checks.selftest.requests import RunClusterTest
from novacron.orchestration.checks.selftest.results import Results
from novacron.orchestration.checks.selftest.unproved import list_unproved
from novacron.orchestration.component import Orchestration
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import TEST_PROJECT_PREFIX
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments
from novacron.tasks.traits import Traits
from novacron.vm.errors import VmConflictError, VmInvalidError

if TYPE_CHECKING:
    from novacron import responses

CLEANUP_SECONDS: Final = hang_timeout(300.0)
CLEANUP_ATTEMPTS: Final = 5
"""What was deleted a moment ago may still be listed. Later attempts run in the background."""


class ClusterTestTask(TaskArguments):
    KIND = "cluster.test"
    TRAITS = Traits(
        title="Testing the cluster",
        report="cluster test",
        resource=None,
        visible_to="no member",
        takes_slot=False,
        delays_balancing="the cluster test",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    request: RunClusterTest
    project: str


class ClusterTests:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        orchestration: Orchestration,
        cleanup: Cleanup,
        fsync: FsyncTimer,
        host_loads: HostLoads,
    ) -> None:
        self._host = host
        self._context = context
        self._orchestration = orchestration
        self._cleanup = cleanup
        self._fsync = fsync
        self._host_loads = host_loads
        host.tasks.register(ClusterTestTask, self._run)

    async def submit(self, request: RunClusterTest, caller: str) -> Task:
        """Queue a test. Raises NovaCronError if it cannot run here, or not now."""
        modes = request.only, request.clone, request.power_cut, request.speed, request.clean
        if sum(map(bool, modes)) > 1:
            raise VmInvalidError(
                "cannot test the cluster",
                why="only, clone, power_cut, speed and clean exclude each other",
                remedy="run one test for each",
            )
        if request.uses_guests and not request.clone:
            await find_guest()
        await self._require_voter()
        if not request.clean:
            await self._require_no_other_test("")
        arguments = ClusterTestTask(
            request=request, project=TEST_PROJECT_PREFIX + secrets.token_hex(4)
        )
        return await self._host.tasks.enqueue(arguments, "", caller=caller)

    async def _require_voter(self) -> None:
        cluster = self._context.cluster
        collections = await cluster.start()
        # A state that has only just started has no voter until its first request.
        await collections.read_all(RUNS)
        if not collections.is_voter():
            service = await cluster.wait_started()
            voters = service.voter_list.current
            names = sorted(map(service.display_name, voters.nodes if voters else ()))
            raise VoterRequiredError(
                "cannot test the cluster from this node",
                why="only a voter can create the test's project",
                remedy=f"run the command on a voter: {', '.join(names)}",
            )

    async def _records(self) -> dict[str, RunRecord]:
        return await (await self._context.cluster.start()).read_all(RUNS)

    async def _require_no_other_test(self, own_project: str) -> None:
        for project, record in (await self._records()).items():
            if project != own_project and await self._cleanup.is_running(project, record):
                raise VmConflictError(
                    "another cluster test is running",
                    why=f"it is task {record.task[:8]} on {record.node_name}",
                    remedy=f"wait for it with `novacron task watch {record.task[:8]}`, or end it with `novacron cluster test --clean`",
                )

    async def _run(self, task: TaskContext, arguments: ClusterTestTask) -> None:
        calls, project = Calls(self._context.hooks, task.task.caller), arguments.project
        results = Results(task.progress)
        began, hosts = trio.current_time(), []
        if arguments.request.clean:
            await self._end_running_tests(calls)
            projects = [*await self._records()]
            results.announce("removing what tests have left")
            for one in projects:
                await self._remove(one, calls, results, is_asked_for=True)
        else:
            with self._cleanup.running(project):
                try:
                    hosts = await self._test(task, arguments, calls, results)
                except NovaCronError:
                    await self._remove(project, calls, results, is_asked_for=False)
                    raise
                results.announce("removing the test's guests, backups and project")
                await self._remove(project, calls, results, is_asked_for=False)
        result: responses.ClusterTestResult = {
            "seconds": round(trio.current_time() - began, 1),
            "hosts": hosts,
            "checks": results.checks,
            "failed": results.failures(),
            "unproved": list_unproved(arguments.request, hosts, results.checks, results.unproved),
        }
        await task.commit(result=result)

    async def _test(
        self, task: TaskContext, arguments: ClusterTestTask, calls: Calls, results: Results
    ) -> list[responses.TestedHost]:
        own, project = self._context.own, arguments.project
        record = RunRecord(node=own.id, node_name=own.name, task=task.task.id)
        await (await self._context.cluster.start()).update(RUNS, project, lambda old: record)
        # After the write: of two tests that begin together, at least one sees the other.
        await self._require_no_other_test(project)
        allows = ("host-cpu", "ports", "spoofing", "user-network")
        await calls.call("project.create", name=project, description=record.mark, allows=allows)
        run = stages.Run(self._orchestration, project, calls, results)
        return await stages.run_stages(run, arguments.request, self._fsync, self._host_loads)

    async def _end_running_tests(self, calls: Calls) -> None:
        # One that has only just begun has no record yet.
        ids = {
            task.id
            for task in self._host.tasks.unfinished()
            if task.kind == ClusterTestTask.KIND and not task.arguments["request"]["clean"]
        }
        for project, record in (await self._records()).items():
            if await self._cleanup.is_running(project, record):
                ids.add(record.task)
        for id in ids:
            with contextlib.suppress(VmConflictError):  # It has just ended.
                await calls.call("task.cancel", task=id)

    async def _remove(
        self, project: str, calls: Calls, results: Results, *, is_asked_for: bool
    ) -> None:
        check, why = results.check("cleanup"), "it takes longer than expected"
        with trio.move_on_after(CLEANUP_SECONDS):
            for _ in range(CLEANUP_ATTEMPTS):
                try:
                    targets = await self._cleanup.remove(project, calls)
                except NovaCronError as exc:
                    why = ": ".join(filter(None, (exc.what, exc.why)))
                    await trio.sleep(PAUSE_SECONDS)
                    continue
                if targets:
                    check.end(
                        "warning",
                        "cleanup.backups",
                        f"backup target {', '.join(targets)} refuses to delete the backups of project {project}",
                        "once it allows deletions, use `novacron backup list` and `novacron backup delete`",
                    )
                else:
                    check.passed(f"removed project {project} and all that was in it")
                return
        check.end(
            "failed" if is_asked_for else "warning",
            "cleanup.pending",
            f"project {project} is not removed yet: {why}",
            "the nodes keep trying; once the cause is gone, `novacron cluster test --clean` does it at once",
        )
