"""Says what a task has put into the trash, and how to get it back."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.parsing.project_names import short_name

if TYPE_CHECKING:
    from novacron import responses


def describe_undo(entry: responses.TrashSummary) -> str:
    """Name the command that takes *entry* out of the trash. A deleted VM gets its name back."""
    name = entry.get("vm") if entry.get("reason") == "delete" else None
    option = f" --name {short_name(name)}" if name else ""
    return f"undo with `novacron trash restore {entry['id'][:8]}{option}`"


def describe_trashed(entry: responses.TrashSummary) -> str:
    """Say what a task has put into the trash."""
    if entry.get("kind") == "firmware":
        return "the earlier firmware"
    content = ", ".join(entry["disks"]) or "UEFI variables or TPM state"
    return f"{content} from before the {entry['reason']}"
