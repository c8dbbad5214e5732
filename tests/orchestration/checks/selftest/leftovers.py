"""What a cluster has that a test might have left."""

from collections.abc import Callable
from typing import Any


def contents(ask: Callable[[str], Any], *targets: str) -> dict[str, list[str]]:
    """Return the names of everything in a cluster. *ask* sends a GET."""
    vms = ask("cluster/vms")
    found = {
        "projects": [one["name"] for one in ask("projects")["projects"]],
        "vms": [one["name"] for one in (*vms["vms"], *vms["elsewhere"])],
        "images": [one["name"] for one in ask("cluster/images")["images"]],
        "trash": [one["id"] for one in ask("cluster/trash")["entries"]],
    }
    for target in targets:
        found[target] = [one["id"] for one in ask(f"backup-targets/{target}/backups")["backups"]]
    return {kind: sorted(names) for kind, names in found.items()}


def checks_of(task: Any, status: str) -> list[tuple[str, ...]]:
    """Return the name, code and nodes of each check with that *status*, sorted."""
    checks = [one for one in task["result"]["checks"] if one["status"] == status]
    return sorted((one["check"], one["code"], *one["nodes"]) for one in checks)
