"""The report of a cluster test."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from novacron.parsing.text import format_count
from novacron.tasks.reports.parts import format_seconds, new_item, new_report, remark

if TYPE_CHECKING:
    from novacron import responses

_STATUSES: Final[dict[str, responses.ReportStatus]] = {
    "passed": "ok",
    "left_out": "left out",
    "warning": "warning",
    "failed": "failed",
}
"""In the order of the report: the worst last, which is where a terminal stops."""
_DIRECTED: Final = ("migration", "pool", "growth", "network-speed")
"""The checks that go from one node to another."""


def report_checks(result: responses.ClusterTestResult) -> responses.TaskReport:
    checks = result["checks"]
    if not checks:
        return new_report("No test has left anything.")
    names = [*dict.fromkeys(one["check"] for one in checks)]
    ranks = {status: index for index, status in enumerate(_STATUSES.values())}

    def place(one: responses.ClusterCheck) -> tuple[int, int, str]:
        # Hosts are tested at once, but migrations one after the other.
        name = "" if one["check"] == "migration" else _name_of(one)
        return ranks[_status_of(one)], names.index(one["check"]), name

    counts = Counter(map(_status_of, checks))
    return new_report(
        f"{counts['failed']} failed, {format_count(counts['warning'], 'warning')}, "
        f"{counts['left out']} left out, {counts['ok']} ok, in {format_seconds(result['seconds'])}.",
        map(_item_of, sorted(checks, key=place)),
        remarks=remark("This test has not proved", result.get("unproved")),
    )


def _status_of(check: responses.ClusterCheck) -> responses.ReportStatus:
    return _STATUSES.get(check["status"], "warning")  # What is unknown must not pass for ok.


def _item_of(check: responses.ClusterCheck) -> responses.ReportItem:
    return new_item(
        _status_of(check), _name_of(check), "", check["summary"], remedy=check["remedy"]
    )


def _name_of(check: responses.ClusterCheck) -> str:
    nodes = (" to " if check["check"] in _DIRECTED else ", ").join(check["nodes"][:2])
    more = ", …" if len(check["nodes"]) > 2 else ""
    return " ".join(filter(None, (check["check"], check["subject"], nodes + more)))
