"""Notices in every wait of a run that its host, or the connected node, has gone down.

The run says so at once, and allows the time for a restart of the node. If it stops during an
outage, the outage is its error, whichever request or check happened to fail.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from novacron.cli.client import TIMEOUT_SECONDS
from novacron.cli.client_errors import (
    NodeDeniedError,
    NodeNotRunningError,
    NodeUnreachableError,
    OutcomeUnknownError,
    ResourceMissingError,
)
from novacron.cli.cluster.maintain.checks import ClusterChecks, Host
from novacron.cli.cluster.maintain.errors import (
    RESUME,
    MaintenanceConflictError,
    MaintenanceFailedError,
    ProgressFileError,
    describe_error,
)
from novacron.cli.cluster.maintain.outage import Outage, VmPlaces, find_outage, locate_vms
from novacron.cli.cluster.maintain.progress import HostProgress
from novacron.cli.cluster.maintain.waiting import Check, obstacle_of, say, wait_for
from novacron.cli.follower import RECONNECT_TIMEOUT_SECONDS
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.result import is_silent
from novacron.cli.task_progress import ENDED, LONG_POLL_SECONDS, format_progress, task_title
from novacron.errors import ApiError

if TYPE_CHECKING:
    from novacron import responses


class HostWatch:
    def __init__(
        self,
        args: argparse.Namespace,
        cluster: ClusterChecks,
        host: Host,
        connected: Host,
        state: HostProgress,
    ) -> None:
        self._args = args
        self._cluster = cluster
        self._host = host
        self._connected = connected
        self._state = state
        self._limit_seconds: float = min(RECONNECT_TIMEOUT_SECONDS, args.timeout)
        self._outage: Outage | None = None
        self._down_since: float | None = None
        self._reported: set[str] = set()
        """The lines that were printed about the present outage."""

    def wait_for(self, check: Check, seconds: float, *, may_be_down: bool = False) -> str:
        """Wait for *check* to pass; unless the host *may_be_down*, a lasting outage ends that."""

        def watched() -> str:
            why = obstacle_of(check)
            if not (why or self._reported):
                self._outage, self._down_since = None, None
                return ""
            outage = self._check() if may_be_down else self.check_and_report()
            return outage.summary if why and outage and outage.is_certain else why

        return wait_for(
            self._args, watched, seconds, lambda: not may_be_down and self._is_overdue()
        )

    def follow(self, task: responses.Task) -> responses.Task:
        """Wait until *task* ends, even across a node restart, and return its final state."""
        with ProgressDisplay(silent=is_silent(self._args), lines=False) as display:
            while task["state"] not in ENDED:
                progress = task["progress"]
                display.show(format_progress(task), progress["done"], progress["total"])
                path = f"tasks/{task['id']}?wait={LONG_POLL_SECONDS}&version={task['version']}"
                try:
                    task = self._cluster.get(path, TIMEOUT_SECONDS)
                except (NodeUnreachableError, NodeNotRunningError):
                    display.close()
                    task = self._wait_for_task(task)
        return task

    def check_and_report(self) -> Outage | None:
        """Return the present outage, and print what is new about it and the host's VMs."""
        outage = self._check()
        if outage is None and self._reported:
            self._reported.clear()
            places = "; ".join(self._locate_vms(None).lines)
            say(self._args, f"{self._host.name}: the outage is over; {places}")
        elif outage is not None and outage.is_certain:
            limit = format_seconds(self._limit_seconds)
            self._report(f"{outage.summary}; waiting up to {limit}", key=outage.what)
            for line in () if outage.hides_cluster else self._locate_vms(outage).lines:
                self._report(line, key=line)
        return outage

    @contextmanager
    def explaining_failures(self) -> Iterator[None]:
        """Replace an error with the outage that lies behind it, or add how to resume."""
        try:
            yield
        except (NodeDeniedError, MaintenanceConflictError, ProgressFileError):
            raise
        except ApiError as error:
            if outage := self._wait_until_settled():
                raise self._outage_error(outage, error) from error
            if RESUME not in error.remedy:
                error.remedy = f"{error.remedy or 'fix the cause'}; then {RESUME}"
            raise

    def _wait_for_task(self, task: responses.Task) -> responses.Task:
        """Return the state of *task* once its node responds again."""

        def why_silent() -> str:
            nonlocal task
            with suppress(ResourceMissingError):  # That is a response; the next poll raises it.
                task = self._cluster.get(f"tasks/{task['id']}", TIMEOUT_SECONDS)
            return ""

        if why := self.wait_for(why_silent, self._limit_seconds):
            raise OutcomeUnknownError(
                f"lost track of task {task['id'][:8]} ({task_title(task)})",
                why=why,
                remedy=f"check with `novacron nodes` that all nodes are up, and {RESUME}",
            )
        return task

    def _wait_until_settled(self) -> Outage | None:
        """Return the outage, once it is certain and the VMs that can fail over have done so."""

        def is_settled(outage: Outage) -> bool:
            if outage.hides_cluster or self._is_overdue():
                return True
            return outage.is_certain and not self._locate_vms(outage).awaits_failover

        def why_unsettled() -> str:
            outage = self.check_and_report()
            return "" if outage is None or is_settled(outage) else outage.summary

        if (first := self._check()) is None or is_settled(first):
            return first
        wait_for(self._args, why_unsettled, self._limit_seconds)
        return self._check()

    def _outage_error(self, outage: Outage, error: ApiError) -> MaintenanceFailedError:
        host = self._host
        cause = describe_error(error).removesuffix(f": {outage.summary}")
        lines = [outage.why, f"the run has stopped: {cause}"]
        if outage.hides_cluster:
            return MaintenanceFailedError(
                outage.what,
                why="\n".join([*lines, f"the VMs of {host.name} could not be checked"]),
                remedy=f"ask another node where they run, with `novacron vm list` and its --address or --context. Bring {self._connected.name} back, and {RESUME}",
            )
        return MaintenanceFailedError(
            outage.what,
            why="\n".join([*lines, *self._locate_vms(outage).lines]),
            remedy=f"bring {host.name} back, and {RESUME}; if it cannot return, follow runbook dead-node",
        )

    def _check(self) -> Outage | None:
        with suppress(ApiError):  # A busy node does not show that an outage is over.
            self._outage = find_outage(self._cluster, self._host, self._connected)
        if self._outage is None:
            self._down_since = None
        elif self._down_since is None:
            self._down_since = time.monotonic()
        return self._outage

    def _is_overdue(self) -> bool:
        since = self._down_since
        return since is not None and time.monotonic() - since >= self._limit_seconds

    def _locate_vms(self, outage: Outage | None) -> VmPlaces:
        failed_over = outage.failed_over if outage else ()
        return locate_vms(self._cluster, self._host, self._connected, self._state.vms, failed_over)

    def _report(self, text: str, key: str) -> None:
        if key not in self._reported:
            self._reported.add(key)
            say(self._args, text)
