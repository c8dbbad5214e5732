"""Takes one host through its maintenance: check, drain, command, wait and undrain.

Two runs exclude each other without a lock service. Each first claims its host, by a cordon with its
own reason, and then looks at all nodes. So of two runs, at least one sees the other's claim or a
node that is down, and stops.
"""

from __future__ import annotations

import argparse
import math
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import quote_segment
from novacron.cli.client import client_for
from novacron.cli.cluster.maintain import host_command
from novacron.cli.cluster.maintain.checks import (
    ClusterChecks,
    Host,
    ReplicaWatch,
    degraded_components,
    refuse_foreign_claim,
)
from novacron.cli.cluster.maintain.critical import CriticalVoters
from novacron.cli.cluster.maintain.errors import (
    RESUME,
    MaintenanceBlockedError,
    MaintenanceConflictError,
    MaintenanceFailedError,
)
from novacron.cli.cluster.maintain.host_watch import HostWatch
from novacron.cli.cluster.maintain.progress import HostProgress, Progress, ProgressFile
from novacron.cli.cluster.maintain.waiting import Check, obstacle_of, say, wait_for
from novacron.cli.losses import losses_of
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.result import prints_json
from novacron.cli.task_progress import task_error
from novacron.errors import ApiError

if TYPE_CHECKING:
    from novacron import responses


CHECK_SECONDS = 30.0
"""Outlasts an election or a slow answer; a lasting obstacle is reported soon."""
CLAIM_SECONDS = 2.0
"""An older node lets a claim replace another. After this pause, the loser sees that."""
GO_DOWN_SECONDS = 180.0
"""ssh reports a failure to connect as it does a dropped connection; then the node just stays up."""
RETURN_SECONDS = 120.0
"""A node that has just started refuses VMs until its pools and networks are ready."""
SETTLE_SECONDS = 120.0
"""A voter that the run has just restarted may be critical until it has found its quorum and pools."""


class HostMaintenance:
    def __init__(
        self,
        args: argparse.Namespace,
        file: ProgressFile,
        progress: Progress,
        host: Host,
        connected: Host,
        voters: CriticalVoters,
    ) -> None:
        self._args = args
        self._cluster = ClusterChecks(partial(client_for, args))
        self._file = file
        self._progress = progress
        self._host = host
        self._voters = voters
        self._state = progress.host or HostProgress(host.id)
        self._watch = HostWatch(args, self._cluster, host, connected, self._state)

    def run(self) -> None:
        """Do the steps that an earlier run has not done. Raises ApiError at the first failure."""
        state = self._state
        with self._watch.explaining_failures():
            if self._progress.host is not None:
                self._prepare_resuming()
            if state.step == "drain":
                self._check_and_claim()
                self._drain()
                self._run_command()
            if state.step == "wait":
                self._wait_until_back()
            self._undrain()
            losses_of(self._args).note_undone()
            self._wait_until_protected()
        self._progress.done.append(self._host.id)
        self._progress.host = None
        self._file.save(self._progress)
        self._say("done")

    def _prepare_resuming(self) -> None:
        """Decide whether the command has done its work; if that is unknown, it runs again."""
        host, state = self._host, self._state
        self._await_return("did not come back", partial(self._cluster.why_still_draining, host))
        if state.step in ("command", "wait") and self._args.reboot:
            rebooted = not self._cluster.why_not_rebooted(host, state)
            if rebooted:
                self._say("has rebooted since the command began; the command is not repeated")
            state.step = "wait" if rebooted else "drain"
        elif state.step == "command":
            state.step = "drain"

    def _check_and_claim(self) -> None:
        cluster, host, state = self._cluster, self._host, self._state
        self._say("checking the quorum, the capacity and the replicas")
        if done := self._progress.done:
            self._watch.wait_for(partial(self._voters.why_critical, host, done), SETTLE_SECONDS)
        # In a small cluster, the VMs that have left can have a replica only after the undrain.
        replicas = ReplicaWatch(cluster, lambda vm: vm["id"] not in state.vms)
        self._require_allowed(
            partial(cluster.why_cluster_cannot_spare, host, self._progress.claim),
            partial(self._voters.why_critical, host),
            replicas.why_behind,
            partial(cluster.why_still_draining, host),
            partial(cluster.why_vms_cannot_leave, host),
        )
        is_first_attempt = self._progress.host is None
        if is_first_attempt:
            state.protected = [
                vm["id"]
                for vm in cluster.vms()
                if vm.get("on_node_loss") == "restart" and not vm.get("exposed")
            ]
            state.degraded = degraded_components(cluster.get(host.path("status")))
        state.cordon = self._read_operators_cordon(if_uncordoned=None)
        self._save()
        try:
            cluster.post(host.path("node/cordon"), {"reason": self._progress.claim})
            time.sleep(CLAIM_SECONDS)
            self._require_allowed(self._why_not_alone)
        except ApiError:
            if is_first_attempt:
                self._withdraw_claim()
            raise

    def _withdraw_claim(self) -> None:
        """Give the host up, so that two runs that have met do not block each other for good."""
        with suppress(ApiError):
            if self._read_capacity()["reason"] == self._progress.claim:
                self._end_claim()
            self._progress.host = None
            self._file.save(self._progress)

    def _why_not_alone(self) -> str:
        """Check that the host is still this run's, and that the cluster can spare it."""
        host, claim = self._host, self._progress.claim
        if why := self._cluster.why_cluster_cannot_spare(host, claim):
            return why
        if self._read_capacity()["reason"] != claim:
            raise MaintenanceConflictError(
                f"cannot maintain {host.name}",
                why="someone has changed its cordon meanwhile",
                remedy=f"find out who with `novacron audit show`; then {RESUME}",
            )
        return ""

    def _drain(self) -> None:
        cluster, host, state = self._cluster, self._host, self._state
        state.vms = sorted({*state.vms, *(vm["id"] for vm in cluster.vms_on(host))})
        self._save()
        self._say("draining")
        task = self._run_task(host.path("node/drain"), {"reason": self._progress.claim})
        moved = cast("responses.DrainResult", task["result"])["moved"]
        self._say(f"drained: migrated {', '.join(moved)}" if moved else "drained: it had no VMs")

        def why_not_empty() -> str:
            names = [vm["name"] for vm in cluster.vms_on(host)]
            return f"VMs have arrived since the drain: {', '.join(names)}" if names else ""

        # A drain can take hours, so the first check says little by now.
        self._require_allowed(
            self._why_not_alone,
            partial(self._voters.why_critical, host),
            why_not_empty,
            is_drained=True,
        )

    def _run_command(self) -> None:
        host, state = self._host, self._state
        command = host_command.command_for(self._args.host_command, host.name)
        before: responses.NodeStatus = self._cluster.get(host.path("status"))
        state.host_boot_id = before.get("host_boot_id")
        state.step, state.command_started_at = "command", time.time()
        self._save()
        self._say(f"running {command}")
        status = host_command.run_command(command, keep_stdout_clean=prints_json(self._args))
        dropped = self._args.reboot and status in host_command.CONNECTION_DROPPED
        if status == 0 or (dropped and self._goes_down()):
            state.step = "wait"
            self._save()
            return
        state.step = "drain"  # A later reboot must not pass for the command's success.
        self._save()
        raise MaintenanceFailedError(
            f"the maintenance of {host.name} failed",
            why=host_command.describe_exit(status)
            + (", and the host did not go down" if dropped else ""),
            remedy=f"{host.name} stays drained. Fix the cause and {RESUME}, or give up with `novacron node undrain {host.name}`",
        )

    def _goes_down(self) -> bool:
        def why_still_up() -> str:
            try:
                return self._cluster.why_not_rebooted(self._host, self._state)
            except ApiError:
                return ""

        return not wait_for(self._args, why_still_up, GO_DOWN_SECONDS)

    def _wait_until_back(self) -> None:
        cluster, host, state = self._cluster, self._host, self._state
        if self._args.reboot:
            self._say("waiting for the reboot")
            self._await_return("did not reboot", partial(cluster.why_not_rebooted, host, state))
        self._say("waiting for the node and its replicas")
        self._await_return("did not come back", partial(cluster.why_not_back, host, state))
        replicas = ReplicaWatch(
            cluster, lambda vm: (held := vm["replica"]) is not None and held["node"] == host.name
        )
        self._require("has replicas that did not catch up", replicas.why_behind)

    def _undrain(self) -> None:
        cluster, host, state = self._cluster, self._host, self._state
        # A run that was interrupted here has removed the cordon itself.
        was_resumed_here = state.step == "undrain"
        state.cordon = self._read_operators_cordon(state.cordon if was_resumed_here else None)
        state.step = "undrain"
        self._save()
        self._say("undraining")
        if state.cordon is None:
            self._run_task(host.path("node/undrain"))
        try:
            # Not an undrain: it would also bring back the VMs that the operator has drained.
            if state.cordon is not None and state.vms:
                cluster.post(host.path("node/uncordon"))
            self._require("did not get its VMs back", self._fetch_missing_vms, RETURN_SECONDS)
        finally:
            if state.cordon is not None:
                self._end_claim()
        if back := [vm["name"] for vm in cluster.vms_on(host) if vm["id"] in state.vms]:
            self._say(f"migrated back: {', '.join(back)}")
        if state.cordon is not None:
            self._say("has its earlier cordon again")

    def _fetch_missing_vms(self) -> str:
        """Migrate back the host's VMs that are still elsewhere; return why some did not come."""
        missing = set(self._state.vms) - {vm["id"] for vm in self._cluster.vms_on(self._host)}
        failures = []
        for vm in self._cluster.vms():
            if vm["id"] in missing:
                try:
                    self._run_task(f"vms/{quote_segment(vm['id'])}/migrate", {"to": self._host.id})
                except ApiError as error:
                    failures.append(f"{vm['name']}: {error.why or error.what}")
                    # Each further VM would wait for its own timeout.
                    if (outage := self._watch.check_and_report()) and outage.is_certain:
                        break
        return "; ".join(failures)

    def _wait_until_protected(self) -> None:
        replicas = ReplicaWatch(self._cluster, lambda vm: True)
        self._require(
            "is back, but not all VMs are protected again",
            lambda: (
                # The VMs of a host that has died are not listed as running, so none looks exposed.
                self._cluster.why_not_up(self._host)
                or replicas.why_behind()
                or self._cluster.why_unprotected(self._state.protected)
            ),
        )

    def _read_capacity(self) -> responses.Capacity:
        capacity: responses.Capacity = self._cluster.get(self._host.path("node/capacity"))
        return capacity

    def _read_operators_cordon(
        self, if_uncordoned: Mapping[str, object] | None
    ) -> dict[str, object] | None:
        """Return the cordon to leave behind: the operator may have changed it since the claim."""
        capacity = self._read_capacity()
        refuse_foreign_claim(self._host.name, capacity["reason"], self._progress.claim)
        if not capacity["cordoned"]:
            return None if if_uncordoned is None else dict(if_uncordoned)
        if capacity["reason"] == self._progress.claim:
            return self._state.cordon
        return {"reason": capacity["reason"], "until": capacity.get("until")}

    def _end_claim(self) -> None:
        """Replace the claim with the operator's cordon, if there was one and it has not expired."""
        cordon = self._state.cordon
        if cordon is None or (cordon["until"] is not None and cordon["until"] <= time.time()):
            self._cluster.post(self._host.path("node/uncordon"))
        else:
            self._cluster.post(self._host.path("node/cordon"), cordon)

    def _run_task(self, path: str, body: Mapping[str, object] | None = None) -> responses.Task:
        task = self._watch.follow(self._cluster.post(path, body)["task"])
        if task["state"] != "done":
            raise task_error(task)
        return task

    def _wait_for_all(self, checks: Sequence[Check]) -> str:
        """Wait until all pass at once. Each gets its own time, since an earlier one hides it."""
        failed: list[int] = []

        def first_obstacle() -> str:
            for index, check in enumerate(checks):
                if why := obstacle_of(check):
                    failed.append(index)
                    return why
            return ""

        waited_for = 0
        while why := self._watch.wait_for(first_obstacle, CHECK_SECONDS):
            if failed[-1] <= max(failed[0], waited_for):
                break
            waited_for = failed[-1]
        return why

    def _require_allowed(self, *checks: Check, is_drained: bool = False) -> None:
        host = self._host
        if why := self._wait_for_all(checks):
            raise MaintenanceBlockedError(
                f"cannot take {host.name} down",
                why=why,
                remedy=f"{host.name} stays drained. Fix the cause and {RESUME}, or give up with `novacron node undrain {host.name}`"
                if is_drained
                else f"fix the cause and {RESUME}",
            )

    def _await_return(self, failure: str, check: Check) -> None:
        """Wait for a host that is expected to be down for a while."""
        self._require(failure, check, may_be_down=True)

    def _require(
        self, failure: str, check: Check, seconds: float = math.inf, *, may_be_down: bool = False
    ) -> None:
        began = time.monotonic()
        if why := self._watch.wait_for(check, seconds, may_be_down=may_be_down):
            waited = format_seconds(time.monotonic() - began)
            raise MaintenanceFailedError(
                f"{self._host.name} {failure}",
                why=f"after {waited}: {why}",
                remedy=f"fix the cause and {RESUME}",
            )

    def _save(self) -> None:
        self._progress.host = self._state
        self._file.save(self._progress)

    def _say(self, text: str) -> None:
        say(self._args, f"{self._host.name}: {text}")
