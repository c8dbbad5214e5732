"""The reports of tasks that bring several VMs: from a source, a backup target or another site."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from novacron.parsing.text import format_count
from novacron.tasks.reports.parts import format_seconds, new_item, new_report, remark

if TYPE_CHECKING:
    from novacron import responses

_ARRIVED: Final = {
    "running": "arrived, running",
    "stopped": "arrived, stopped",
    "trial": "arrived, running isolated",
}
_WOULD: Final = {"running": "would run", "stopped": "would stay stopped", "failed": "would fail"}
_STATUSES: Final[Mapping[str, responses.ReportStatus]] = {"failed": "failed", "skipped": "left out"}


def _summary(items: Sequence[responses.ReportItem], *, is_dry_run: bool = False) -> str:
    counts = Counter(one["state"] for one in items)
    text = "; ".join(f"{format_count(number, 'VM')} {state}" for state, number in counts.items())
    return f"{'Dry run: ' if is_dry_run else ''}{text or 'No VM was selected'}."


def _on_node(name: str, node: str | None) -> str:
    return f"{name} on {node}" if node else name


def report_import(result: responses.SourceImportResult) -> responses.TaskReport:
    items, warnings, remarks = [], [], []
    for vm in result["vms"]:
        name = vm["name"] if vm["id"] else vm["source_vm"]
        items.append(
            new_item(
                _STATUSES.get(vm["state"], "ok"),
                _on_node(name, vm.get("node") if vm["id"] else None),
                _ARRIVED.get(vm["state"], vm["state"]),
                vm["why"],
                vm_id=vm["id"],
                time_label="trial ends",
                time=vm["expires_at"],
            )
        )
        warnings += [f"{name}: {text}" for text in vm["warnings"]]
        remarks += remark(f"Not carried over to {name}", vm["not_carried_over"])
        remarks += remark(f"What {name} needs first", vm.get("needs"))
    return new_report(_summary(items), items, warnings, remarks)


def report_restore_all(result: responses.RestoreAllResult) -> responses.TaskReport:
    is_dry_run = result.get("dry_run", False)
    state = "would be restored" if is_dry_run else "restored"
    # Earlier releases report only the names.
    details = {vm["name"]: vm for vm in result.get("vms", ())}
    items = []
    for name in dict.fromkeys([*result["restored"], *details]):
        node, needs = (vm["node"], vm["before_start"]) if (vm := details.get(name)) else ("", [])
        items.append(new_item("warning" if needs else "ok", _on_node(name, node), state, *needs))
    items += [new_item("left out", name, "already here") for name in result["existing"]]
    remarks = [
        *remark("Left out", result.get("left_out")),
        *remark("Networks", result.get("networks")),
        *remark("Backup schedules", result.get("schedules")),
        # The warning has the same notes as one text.
        *remark("Notes", None if result.get("warning") else result.get("notes")),
    ]
    return new_report(_summary(items, is_dry_run=is_dry_run), items, remarks=remarks)


def report_site_test(result: responses.SiteRecoveryResult) -> responses.TaskReport:
    return _report_copies(result, _WOULD | {"running": "would boot"})


def report_site_recovery(result: responses.SiteRecoveryResult) -> responses.TaskReport:
    return _report_copies(result, _WOULD)


def _report_copies(
    result: responses.SiteRecoveryResult, in_dry_run: Mapping[str, str]
) -> responses.TaskReport:
    states = in_dry_run if result["dry_run"] else _ARRIVED
    items = [
        new_item(
            _STATUSES.get(vm["state"], "ok"),
            _on_node(vm["name"], vm["node"]),
            states.get(vm["state"], vm["state"]),
            f"responded after {format_seconds(vm['seconds'] or 0)}"
            if vm["state"] == "passed"
            else "",
            vm["why"],
            *vm["notes"],
            time_label="copy as of",
            time=vm["copied_at"],
        )
        for vm in result["vms"]
    ]
    summary = _summary(items, is_dry_run=result["dry_run"])
    return new_report(summary, items, remarks=remark("Notes", result["notes"]))
