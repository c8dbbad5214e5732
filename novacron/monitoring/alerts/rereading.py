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
    """The rules of *wanted*, and whether they differ from those of *running*. *in_force* is None where the
    node, started at *started_at*, has not read them yet.

    Raises RulesRejectedError.
    """
    why = f"reading the files takes longer than {READ_TIMEOUT_SECONDS:g} s"
    with trio.move_on_after(READ_TIMEOUT_SECONDS):
        before = in_force or await _load(running)
        found = await _load(wanted)
        why = "; ".join(problem for problem in found.problems if problem not in before.problems)
        if not why:
            edited = in_force is None and await trio.to_thread.run_sync(
                _edited_since, wanted, started_at, abandon_on_cancel=True
            )
            return found, edited or not found.same_as(before)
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
