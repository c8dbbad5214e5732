"""Reloads alert rules. Unlike a boot, a reload rejects files with new errors, like Prometheus."""

from __future__ import annotations

import os

import trio

from novacron.config.component import READ_TIMEOUT_SECONDS
from novacron.config.schema import AlertSettings
from novacron.errors import InvalidError, MonitoringError
from novacron.monitoring.alerts.rules import RuleSet, load


class RulesRejectedError(MonitoringError, InvalidError):
    """A reload found errors in the alert rule files."""

    code = "monitoring.rules_rejected"


async def reread_rules(
    in_force: RuleSet | None, running: AlertSettings, requested: AlertSettings, started_at: float
) -> tuple[RuleSet, bool]:
    """Load the *requested* alert rules; also return whether the *running* files were edited.

    *in_force* is None if the node has not read any rules yet. Raises RulesRejectedError.
    """
    why = f"reading the rule files timed out after {READ_TIMEOUT_SECONDS:g} s"
    with trio.move_on_after(READ_TIMEOUT_SECONDS):
        on_disk = await _load_alert_rules_in_thread(running)
        found = on_disk if requested == running else await _load_alert_rules_in_thread(requested)
        known = (in_force or on_disk).problems
        if faults := [problem for problem in found.problems if problem not in known]:
            why = "; ".join(faults)
        elif in_force is not None:
            return found, not on_disk.same_as(in_force)
        else:
            return found, await trio.to_thread.run_sync(
                _rule_files_edited_since, running, started_at, abandon_on_cancel=True
            )
    raise RulesRejectedError(
        "cannot reload the alert rules", why=why, remedy="correct the rules and reload again"
    )


async def _load_alert_rules_in_thread(settings: AlertSettings) -> RuleSet:
    return await trio.to_thread.run_sync(
        load, settings.rule_files, settings.ignore, abandon_on_cancel=True
    )


def _rule_files_edited_since(settings: AlertSettings, moment: float) -> bool:
    try:
        return any(os.stat(path).st_ctime > moment for path in settings.rule_files)
    except OSError:
        return False  # The rules' problems name that file.
