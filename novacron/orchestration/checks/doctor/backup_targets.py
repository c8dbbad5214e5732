"""Checks that every node can use each backup target, and that no abandoned lock blocks it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, warning
from novacron.orchestration.checks.doctor.runner import Check
from novacron.parsing.text import format_size
from novacron.vm.backups.locks import describe_holders, unlock_commands
from novacron.vm.errors import VmCapacityError

if TYPE_CHECKING:
    from novacron.orchestration.backups.probes import Survey, TargetProbes


async def target_checks(probes: TargetProbes) -> Mapping[str, Check]:
    async def check(name: str) -> Finding:
        return judge_target(name, await probes.survey(name))

    return {f"backup target {name}": partial(check, name) for name in await probes.target_names()}


def judge_target(name: str, survey: Survey) -> Finding:
    """Return the worst finding. Pure."""
    if failures := {node: one for node, one in survey.probes.items() if not one.repository}:
        is_full = all(one.code == VmCapacityError.code for one in failures.values())
        causes = _nodes_by({node: one.why for node, one in failures.items()})
        return failed(
            "backup_target.full" if is_full else "backup_target.unusable",
            "; ".join(f"{nodes} cannot use it: {why}" for why, nodes in causes.items()),
            "; ".join(dict.fromkeys(one.remedy for one in failures.values())),
        )
    seen = _nodes_by({node: one.repository for node, one in survey.probes.items()})
    if len(seen) > 1:
        places = "; ".join(f"{id[:8]} on {nodes}" for id, nodes in seen.items())
        return failed(
            "backup_target.differs",
            f"its location holds different repositories: {places}",
            "mount the same storage there on every node",
        )
    if strangers := [one for one in survey.holders if one.state == "unknown"]:
        blocks_backups = any(one.lock.exclusive for one in strangers)
        is_abandoned = any(one.lock.is_expired for one in strangers)
        return (failed if is_abandoned else warning)(
            "backup_target.locked",
            f"{'backups and deletions' if blocks_backups else 'deletions'} wait for {describe_holders(strangers)}, which no responding node has started",
            "if that host is off or runs no restic, remove its lock",
            *unlock_commands(name, strangers),
        )
    [nodes] = seen.values()
    free = "" if survey.free_bytes is None else f", {format_size(survey.free_bytes)} free"
    if survey.unchecked:
        gaps = "; ".join(
            f"not checked from {node}: {why}" for node, why in sorted(survey.unchecked.items())
        )
        return warning(
            "backup_target.unchecked",
            f"usable from {nodes}{free}; {gaps}",
            "run the doctor again when all nodes are up and upgraded",
        )
    return ok(f"usable from {nodes}{free}")


def _nodes_by(values: Mapping[str, str]) -> dict[str, str]:
    """Return the names of the nodes that have each value."""
    return {
        value: ", ".join(node for node in values if values[node] == value)
        for value in values.values()
    }
