"""Checks the service, the paths and the reservations of this host's LVM pools."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from novacron.errors import NovaCronError
from novacron.orchestration.checks.doctor.findings import (
    Finding,
    failed,
    from_error,
    ok,
    skipped,
    warning,
)
from novacron.orchestration.checks.doctor.runner import Check
from novacron.parsing.text import format_size
from novacron.vm.storage.findings import Caveat

if TYPE_CHECKING:
    from novacron.orchestration.storage.lvm.wiring import LvmServices

SOCKET_UNIT: Final = "novacron-lvm.socket"
PATHS_MISSING: Final = "lvm.paths_missing"


def volume_group_checks(lvm: LvmServices, given_up: set[str]) -> Mapping[str, Check]:
    """A host whose cluster has no LVM pools gets none, and so does not start the service."""
    checks: dict[str, Check] = {}
    for name in sorted(lvm.saved.groups.keys() - given_up):
        checks["lvm-service"] = partial(_check_service, lvm)
        checks[f"paths {name}"] = partial(_check_paths, lvm, name)
        checks[f"multipath {name}"] = partial(_check_multipath, lvm, name)
        checks[f"lun {name}"] = partial(_check_size, lvm, name)
        checks[f"metadata {name}"] = partial(_check_metadata, lvm, name)
        if lvm.saved.settings[name].is_shared:
            checks[f"reservations {name}"] = partial(_check_reservations, lvm, name)
    for name in lvm.adoption.unseen.keys() - lvm.saved.groups.keys():
        checks[f"paths {name}"] = partial(_check_unseen, lvm, name)
    return checks


async def _check_service(lvm: LvmServices) -> Finding:
    try:
        status = await lvm.saved.client.ping()
    except NovaCronError as exc:
        command = f"systemctl restart {SOCKET_UNIT}"
        return from_error("lvm.service_down", exc, "start the service's socket", command)
    if status.missing:
        return failed(
            "lvm.missing_programs",
            f"this host lacks {', '.join(status.missing)}",
            "install the packages for LVM pools",
            "apt-get install lvm2 multipath-tools",
        )
    return ok("the LVM service responds, and has its programs")


async def _check_paths(lvm: LvmServices, name: str) -> Finding:
    try:
        facts = await lvm.fencing.facts(name)
    except NovaCronError as exc:
        return from_error("lvm.paths_unknown", exc, "check the host's paths", "multipath -ll")
    if not facts.paths:
        return failed(
            "lvm.path_down",
            "this host has no path to the LUN",
            "log in to the array again",
            "multipath -ll",
        )
    if facts.failed_paths:
        count = len(facts.failed_paths)
        return (failed if count >= facts.paths else warning)(
            "lvm.path_down",
            f"{count} of {facts.paths} paths to the LUN are down: {', '.join(facts.failed_paths)}",
            "check their cables, switch ports and sessions",
            "multipath -ll",
        )
    return _warn([one for one in facts.problems if one.code == PATHS_MISSING]) or ok(
        f"{facts.paths} of {facts.paths} paths to the LUN are up"
    )


def _warn(problems: Sequence[Caveat]) -> Finding | None:
    if not problems:
        return None
    return warning(
        problems[0].code,
        "; ".join(one.summary for one in problems),
        "; ".join(dict.fromkeys(one.remedy for one in problems)),
        *dict.fromkeys(command for one in problems for command in one.commands),
    )


async def _check_multipath(lvm: LvmServices, name: str) -> Finding:
    try:
        queues_for_ever = await lvm.pools.queues_for_ever(name)
    except NovaCronError as exc:
        return from_error("lvm.multipath", exc, "check the host's paths", "multipath -ll")
    if queues_for_ever:
        return warning(
            "lvm.queues_for_ever",
            "multipath holds requests for as long as the array is lost, so guests hang instead of pausing, and cannot be stopped",
            "set no_path_retry to a number, such as 12, in the overrides of /etc/multipath.conf",
            "multipathd reconfigure",
        )
    return ok("no request waits for ever for a lost array")


async def _check_reservations(lvm: LvmServices, name: str) -> Finding:
    settings = lvm.saved.settings[name]
    try:
        facts = await lvm.fencing.facts(name)
        device = (await lvm.saved.client.state(settings.uuid)).device
    except NovaCronError:
        return skipped("lvm.paths_needed", "the LUN cannot be asked")
    if len(facts.failed_paths) >= facts.paths:
        return skipped("lvm.paths_needed", "the LUN cannot be asked")
    problems = [one for one in facts.problems if one.code != PATHS_MISSING]
    if facts.locked_out:
        return failed(
            "lvm.locked_out",
            "; ".join(one.summary for one in problems) or "this host cannot write to the LUN",
            "it registers by itself once that has ended; see the runbook san",
            "novacron cluster status",
        )
    if facts.why_unprotected:
        why, _, remedy = facts.why_unprotected.rpartition("; ")
        return failed(
            "lvm.reservations_lost",
            "; ".join(
                [f"VMs in the pool cannot fail over: {why}", *(one.summary for one in problems)]
            ),
            f"{remedy}; see the runbook san",
        )
    if settings.no_failover:
        caveat = Caveat(
            "lvm.no_failover",
            f"VMs in the pool cannot fail over: {settings.no_failover}",
            "enable SCSI-3 persistent reservations on the array, and repeat the test",
            [f"novacron pool add {name} --lvm {shlex.quote(device)}"],
        )
        problems.append(caveat)
    return _warn(problems) or ok(
        "the array has passed the test, the LUN is reserved, and each path is registered"
    )


async def _check_size(lvm: LvmServices, name: str) -> Finding:
    try:
        state = await lvm.saved.client.rescan(lvm.saved.settings[name].uuid)
    except NovaCronError:
        return skipped("lvm.paths_needed", "the LUN cannot be read")
    if state.growable_bytes:
        return warning(
            "lvm.can_grow",
            f"the LUN has {format_size(state.growable_bytes)} that the pool does not use",
            "grow the pool",
            f"novacron pool grow {name}",
        )
    return ok(f"the pool uses all {format_size(state.device_bytes)} of {state.device}")


async def _check_metadata(lvm: LvmServices, name: str) -> Finding:
    versions = lvm.restores.versions_of(name)
    try:
        condition, saved = await versions.examine(), await versions.saved()
    except NovaCronError:
        return skipped("lvm.paths_needed", "the LUN cannot be read")
    restore = f"novacron pool restore {name}"
    if condition.damage:
        return failed(
            "lvm.metadata_damaged",
            f"the LVM metadata on {condition.device} is damaged: {condition.damage}",
            "write nothing to the device, stop the pool's VMs, and restore the metadata",
            restore,
        )
    if saved.failure:
        return warning(
            "lvm.metadata_not_saved",
            f"this host cannot save the pool's metadata in {saved.failure}",
            "free space there; the LVM service tries again by itself",
        )
    if condition.second_area == "damaged":
        return warning(
            "lvm.second_area_damaged",
            f"the copy of the metadata at the end of {condition.device} is damaged",
            "find out what has written there, and rewrite the copy; VMs keep running",
            restore,
        )
    where = " and at the LUN's end" if condition.second_area == "intact" else ""
    return ok(f"version {saved.last_read} of the metadata is saved on this host{where}")


async def _check_unseen(lvm: LvmServices, name: str) -> Finding:
    if not (why := await lvm.adoption.why_unseen_now(name)):
        return ok(f"this host now sees the volume group, and its node is adding pool {name}")
    return skipped("lvm.unseen", f"this node does not use the cluster's pool {name}: {why}")
