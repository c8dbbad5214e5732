"""The result of a cluster test without names and addresses, so that it can be shared.

Nothing is filtered out of texts: the report is built anew from numbers and from known words.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from novacron import responses

FORMAT: Final = 1
_KINDS: Final = frozenset(
    {f"{scope} {driver}" for scope in ("local", "shared") for driver in ("directory", "rbd", "lvm")}
    | {"directory", "s3", "sftp", "lan", "vlan", "trunk", "private", "linux", "windows", "replica"}
)
_SUBJECTS: Final = {
    **dict.fromkeys(
        ("locks", "fence", "pool", "move", "fail-over", "random-io", "sequential-io"), "pool"
    ),
    **dict.fromkeys(("network", "connection", "network-speed"), "network"),
    "backup": "target",
    "path": "path",
}


def shareable_report(result: responses.ClusterTestResult) -> dict[str, Any]:
    numbers: dict[str, dict[str, int]] = {}

    def alias(kind: str, name: str) -> str:
        known = numbers.setdefault(kind, {})
        return f"{kind} {known.setdefault(name, len(known) + 1)}"

    hosts = [
        {
            "host": alias("host", host["node"]),
            "version": _version(host["version"]),
            "qemu": _version(host["qemu"]),
            "accelerator": "kvm" if host["accelerator"] == "kvm" else "tcg",
            # The processor's own text, from its maker.
            "cpu": host["cpu"],
            "cpus": int(host["cpus"]),
            "memory_gib": round(host["memory_bytes"] / 2**30),
        }
        for host in result["hosts"]
    ]
    checks = [
        {
            "check": one["check"],
            "status": one["status"],
            "hosts": [alias("host", node) for node in one["nodes"]],
            "subject": one["subject"] and alias(_SUBJECTS.get(one["check"], "VM"), one["subject"]),
            "kind": one["kind"] if one["kind"] in _KINDS else "",
            "code": one["code"],
            "figures": {key: float(value) for key, value in one["figures"].items()},
        }
        for one in result["checks"]
    ]
    return {"format": FORMAT, "seconds": result["seconds"], "hosts": hosts, "checks": checks}


def _version(text: str) -> str:
    """A local build may carry its owner's name behind the number."""
    found = re.match(r"\d+(\.\d+){0,2}", text)
    return found[0] if found else ""
