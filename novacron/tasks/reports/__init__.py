"""Turns the result of a task into a report, which clients show without knowing its kind. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.tasks.kinds import traits_of
from novacron.tasks.reports import cluster_test, hosts, plain, vm_groups
from novacron.tasks.reports.parts import new_report
from novacron.tasks.traits import ReportForm

if TYPE_CHECKING:
    from novacron import responses

_REPORTERS: Final[Mapping[ReportForm, Callable[[Any], responses.TaskReport]]] = {
    "plain": plain.report_facts,
    "cluster test": cluster_test.report_checks,
    "drain": hosts.report_drain,
    "undrain": hosts.report_undrain,
    "rebalance": hosts.report_rebalance,
    "shutdown": hosts.report_shutdown,
    "import": vm_groups.report_import,
    "restore all": vm_groups.report_restore_all,
    "site test": vm_groups.report_site_test,
    "site recovery": vm_groups.report_site_recovery,
}
_OTHER_SHAPE: Final = (AttributeError, LookupError, TypeError, ValueError)
"""The result of another release may have another shape, which must not cost a list all its tasks."""


def report_of(kind: str, state: str, result: Mapping[str, Any]) -> responses.TaskReport | None:
    """Return None for a task that is not done, unless it has left something in the trash."""
    if state != "done" and not result:
        return None
    report = new_report("")
    if state == "done":
        with contextlib.suppress(*_OTHER_SHAPE):
            report = _REPORTERS[traits_of(kind).report](result)
    with contextlib.suppress(*_OTHER_SHAPE):
        report["failures"] = [*map(str, result.get("failed") or result.get("stayed") or ())]
        plain.add_notes(report, result)
    return report


def has_warnings(report: responses.TaskReport) -> bool:
    return bool(report["warnings"]) or any(one["status"] == "warning" for one in report["items"])
