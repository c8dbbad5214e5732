"""Removes everything that a test has made, however it has ended.

The test's own node does it, at once or after its next start. Another voter steps in once that node
has been unreachable for a while.
"""

from __future__ import annotations

import contextlib
import logging
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.checks.selftest.calls import Calls
from novacron.orchestration.checks.selftest.records import RUNS, RunRecord
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.context import NodeContext
from novacron.parsing.project_names import is_test_project, project_of
from novacron.tasks.record import ENDED
from novacron.vm.errors import VmConflictError, VmNotFoundError

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.orchestration")

MAX_FAILED_DELETIONS: Final = 3
"""For each target. An append-only one refuses them all, and each attempt locks it."""
BACKGROUND_CALLER: Final = "node:cluster-test"
FOREIGN_POLL_SECONDS: Final = 60.0
ABANDONED_SECONDS: Final = 600.0
"""Longer than a reboot, so that two nodes seldom do the same work."""


class Cleanup:
    def __init__(self, context: NodeContext) -> None:
        self._own = context.own
        self._cluster = context.cluster
        self._calls = Calls(context.hooks, BACKGROUND_CALLER)
        self._running: set[str] = set()
        self._ended_at: dict[str, float] = {}
        """When another node's test was first found not to run, by project."""
        self._failed_deletions: Counter[tuple[str, str]] = Counter()
        """By project and target."""
        self._lock = trio.Lock()
        self.controller = Controller(
            "remove what a cluster test has left",
            self._reconcile,
            keys=lambda: [*context.cluster.view(RUNS)],
            watches=[context.cluster.watch(RUNS)],
            expected=(NovaCronError,),
        )

    @contextlib.contextmanager
    def running(self, project: str) -> Iterator[None]:
        """Keep the controller away from *project* during the block."""
        self._running.add(project)
        try:
            yield
        finally:
            self._running.remove(project)
            self.controller.enqueue(project)

    async def is_running(self, project: str, record: RunRecord) -> bool:
        """Return whether a test goes on. One whose node cannot be reached does not."""
        if record.node == self._own.id:
            return project in self._running
        try:
            task = await self._calls.call("task.read", at=record.node, task=record.task)
        except NovaCronError:
            return False
        return task["state"] not in ENDED

    async def _reconcile(self, project: str) -> float | None:
        record, collections = self._cluster.view(RUNS).get(project), self._cluster.started
        if record is None or collections is None or project in self._running:
            self._ended_at.pop(project, None)
            return None
        if not collections.is_voter() or await self.is_running(project, record):
            self._ended_at.pop(project, None)
            return FOREIGN_POLL_SECONDS
        now = trio.current_time()
        is_recent = now - self._ended_at.setdefault(project, now) < ABANDONED_SECONDS
        if record.node != self._own.id and is_recent:
            return FOREIGN_POLL_SECONDS
        await self.remove(project, self._calls)
        return None

    async def remove(self, project: str, calls: Calls) -> list[str]:
        """Remove a test's project with its contents and backups, and then its record.

        Returns the targets that keep its backups. A part that fails does not hold up the others.
        Raises the first NovaCronError.
        """
        async with self._lock:
            collections = await self._cluster.start()
            record, _ = await collections.read(RUNS, project)
            if record is None:
                return []
            removal = _Removal(project, record, calls, self._failed_deletions)
            if is_test_project(project):
                await removal.run()
            await collections.update(RUNS, project, lambda old: None)
            for target in record.targets:
                del self._failed_deletions[project, target]
            return removal.refusing_targets


class _Removal:
    def __init__(
        self, project: str, record: RunRecord, calls: Calls, failed: Counter[tuple[str, str]]
    ) -> None:
        self.refusing_targets: list[str] = []
        self._failed_deletions = failed
        self._project = project
        self._record = record
        self._calls = calls
        self._errors: list[NovaCronError] = []

    @contextlib.contextmanager
    def _attempt(self) -> Iterator[None]:
        try:
            yield
        except VmNotFoundError:
            pass  # It is gone, or else it keeps the project from being deleted.
        except NovaCronError as exc:
            self._errors.append(exc)

    def _owns(self, name: str | None) -> bool:
        return project_of(name or "") == self._project

    async def run(self) -> None:
        try:
            found: responses.Project = await self._calls.call("project.read", project=self._project)
        except VmNotFoundError:
            return
        if found["description"] != self._record.mark:
            return
        for step in (self._end_tasks, self._delete_vms, self._purge_trash, self._delete_images):
            with self._attempt():
                await step()
        for target in self._record.targets:
            with self._attempt():
                await self._delete_backups(target)
        if self._errors:
            raise self._errors[0]
        # Refused while any node has anything of the project, or cannot be asked.
        await self._calls.call("project.delete", project=self._project)

    async def _end_tasks(self) -> None:
        listed: responses.ClusterTasks = await self._calls.call("cluster.task.list", state="active")
        for task in (*listed["tasks"], *listed["elsewhere"]):
            if self._owns(task["subject"]):
                with self._attempt(), contextlib.suppress(VmConflictError):  # It has ended.
                    await self._calls.call("task.cancel", task=task["id"])

    async def _delete_vms(self) -> None:
        listed: responses.ClusterVms = await self._calls.call("cluster.vm.list", fresh=True)
        for vm in (*listed["vms"], *listed["elsewhere"]):
            if self._owns(vm["name"]):
                with self._attempt():
                    await self._calls.task("vm.delete", vm=vm["name"], force=True)

    async def _purge_trash(self) -> None:
        listed: responses.ClusterTrash = await self._calls.call("cluster.trash.list")
        for entry in listed["entries"]:
            if self._owns(entry["vm"]):
                with self._attempt():
                    await self._calls.task("trash.purge", entry=entry["id"])

    async def _delete_images(self) -> None:
        listed: responses.ClusterImageList = await self._calls.call("cluster.image.list")
        for image in listed["images"]:
            if self._owns(image["name"]):
                with self._attempt():
                    await self._calls.call("cluster.image.delete", image=image["reference"])

    async def _delete_backups(self, target: str) -> None:
        if self._failed_deletions[self._project, target] >= MAX_FAILED_DELETIONS:
            log.warning("backup target %s keeps the backups of project %s", target, self._project)
            self.refusing_targets.append(target)
            return
        listed: responses.VmBackupList = await self._calls.read("backup.list", target=target)
        for backup in listed["backups"]:
            if self._owns(backup["vm"]):
                task = await self._start_deletion(target, backup["id"])
                try:
                    with contextlib.suppress(VmNotFoundError):
                        await self._calls.follow(task)
                except NovaCronError as exc:
                    self._failed_deletions[self._project, target] += not exc.retryable
                    raise

    async def _start_deletion(self, target: str, backup: str) -> responses.Task:
        """That of an earlier attempt may still wait for the operator's backups."""
        active: responses.TaskList = await self._calls.call("task.list", state="active")
        for task in active["tasks"]:
            if (task["kind"], task["subject"]) == ("backup.delete", backup):
                return task
        # A prune would lock the operator's whole repository for the sake of a few MiB.
        started: responses.TaskStarted = await self._calls.call(
            "backup.delete", target=target, backup=backup, prune=False
        )
        return started["task"]
