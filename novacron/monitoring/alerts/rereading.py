"""Alert rules at a reload. A boot leaves out what it cannot use; a reload has working rules to lose, so it
rejects files with a new fault, as Prometheus does."""

from __future__ import annotations

import os

import trio

from novacron.config.component import READ_TIMEOUT_SECONDS
from novacron.config.schema import AlertSettings
from novacron.errors import InvalidError, MonitoringError
from novacron.monitoring.alerts.rules import RuleSet, load


class RulesRejectedError(MonitoringError, InvalidError):
    """A reload found rule files that cannot be used in full."""

    code = "monitoring.rules_rejected"


async def reread_rules(
    in_force: RuleSet | None, running: AlertSettings, wanted: AlertSettings, started_at: float
) -> tuple[RuleSet, bool]:
    """The rules of *wanted*, and whether the files of *running* were edited. *in_force* is None where the
    node, started at *started_at*, has not read them yet.

    Raises RulesRejectedError.
    """
    why = f"reading the files takes longer than {READ_TIMEOUT_SECONDS:g} s"
    with trio.move_on_after(READ_TIMEOUT_SECONDS):
        on_disk = await _load(running)
        found = on_disk if wanted == running else await _load(wanted)
        known = (in_force or on_disk).problems
        if faults := [problem for problem in found.problems if problem not in known]:
            why = "; ".join(faults)
        elif in_force is not None:
            return found, not on_disk.same_as(in_force)
        else:
            return found, await trio.to_thread.run_sync(
                _edited_since, running, started_at, abandon_on_cancel=True
            )
    raise RulesRejectedError(
        "cannot reload the alert rules", why=why, remedy="correct the rules and reload again"
    )


async def _load(settings: AlertSettings) -> RuleSet:
    return await trio.to_thread.run_sync(
        load, settings.rule_files, settings.ignore, abandon_on_cancel=True
    )


def _edited_since(settings: AlertSettings, moment: float) -> bool:
    try:
        return any(os.stat(path).st_ctime > moment for path in settings.rule_files)
    except OSError:
        return False  # The rules' problems name that file.
