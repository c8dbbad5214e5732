"""The output of ``novacron backup restore --all``: a plan, or what was done."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.cli.output.tables import cell, table
from novacron.cli.task_progress import SHORT_ID_LENGTH
from novacron.cli.times import format_time

if TYPE_CHECKING:
    from novacron import responses


def format_cluster_restore(result: responses.RestoreAllResult) -> str:
    """Nodes of earlier releases report only ``restored`` and ``existing``."""
    vms, is_plan = result.get("vms", []), result.get("dry_run", False)
    names = sorted(vm["name"] for vm in vms) or result["restored"]
    deleted = [vm["name"] for vm in vms if vm["deleted"]]
    lists = {
        "networks to create" if is_plan else "created networks": result.get("networks"),
        "VMs to restore" if is_plan else "restored, and stopped": names or ["none"],
        "of these, deleted before the last backup (--skip-deleted leaves them out)": deleted,
        "left out, because they had been deleted": result.get("left_out"),
        "skipped, because they exist": result["existing"],
        "schedules to restore, paused"
        if is_plan
        else "schedules, paused until `novacron backup schedule resume NAME`": result.get(
            "schedules"
        ),
    }
    lines = [_vm_table(vms), ""] if vms else []
    lines += [f"{title}: {cell(items)}" for title, items in lists.items() if items]
    lines += map(cell, result.get("notes", ()))
    for vm in (vm for vm in vms if vm["before_start"]):
        lines.append(cell(f"{vm['name']} cannot start on {vm['node']} yet:"))
        lines += [f"  {cell(need)}" for need in vm["before_start"]]
    return "\n".join([*lines, "dry run: nothing was changed"] if is_plan else lines)


def _vm_table(vms: list[responses.RestoredVm]) -> str:
    has_several = len({vm["cluster"] for vm in vms} - {None}) > 1
    rows = [
        [
            vm["name"],
            vm["node"],
            vm["backup"]["id"][:SHORT_ID_LENGTH],
            format_time(vm["backup"]["created_at"], precise=True),
            vm["deleted"],
            *[(vm["cluster"] or "")[:SHORT_ID_LENGTH]] * has_several,
        ]
        for vm in vms
    ]
    return table(["vm", "node", "backup", "created", "deleted", *["cluster"] * has_several], rows)
