"""What the stand-in of a node says of its machines."""

from __future__ import annotations

from typing import Any

VM_ID = "5f0c3a52-8d0e-4f52-9a6c-0a4c5e1f7b21"
IMAGE_ID = "1a9e0000-7b6a-4c5d-9e8f-0a1b2c3d4e5f"


def vm_summary(**changes: Any) -> dict[str, Any]:
    return {
        "id": VM_ID,
        "name": "web",
        "state": "running",
        "why": "",
        "cpus": 2,
        "memory_bytes": 2**31,
        "image": "debian-12",
        "addresses": ["10.0.2.15"],
        "publish": [
            {"protocol": "tcp", "host_address": "127.0.0.1", "host_port": 8080, "guest_port": 80}
        ],
        "uptime_seconds": 12.5,
        "started_at": 1_700_000_000.0,
        "pid": 4711,
        "accelerator": "tcg",
        "wanted": "running",
        "restart": "on-failure",
        "autostart": "last",
        "after": [],
        "ready": "started",
        "created_at": 1_700_000_000.0,
        "restarts": 0,
        "last_exit": None,
        "node": "one",
    } | changes


def vm_view(**changes: Any) -> dict[str, Any]:
    return {
        **vm_summary(),
        "disks": [
            {
                "name": "root",
                "kind": "disk",
                "pool": "local",
                "size_bytes": 2**34,
                "used_bytes": 2**28,
                "format": "qcow2",
                "image": IMAGE_ID,
            }
        ],
        "nics": [{"kind": "user", "bridge": None, "mac": "52:54:00:12:34:56"}],
        "snapshots": [
            {
                "name": "before",
                "created_at": 1_700_000_000.0,
                "memory": True,
                "size_bytes": 2**28,
                "current": True,
            }
        ],
        "firmware": "bios",
        "kernel": None,
        "initrd": None,
        "append": "",
        "display": "none",
        "console_log": "/var/lib/novacron/vm/run/web/console.log",
        "sockets": {"monitor": "/run/monitor", "screen": None},
    } | changes


def image_view(**changes: Any) -> dict[str, Any]:
    return {
        "id": IMAGE_ID,
        "name": "debian-12",
        "kind": "disk",
        "pool": "local",
        "format": "qcow2",
        "size_bytes": 2**31,
        "file_bytes": 2**28,
        "sha256": "0" * 64,
        "created_at": 1_700_000_000.0,
        "source": "debian-12.qcow2",
        "used_by": ["web"],
    } | changes


def move_plan(node: str) -> dict[str, Any]:
    parts = ("memory_bytes", "disk_bytes", "snapshot_bytes", "image_bytes")
    speeds = ("link_bytes_per_second", "written_bytes_per_second")
    fits = dict.fromkeys(("what", "why", "remedy"), "")
    return {
        "vm": "web",
        "node": node,
        "live": True,
        "fits": True,
        "checks": [{"part": "memory", "text": "1 GiB of 4 GiB", "fits": True, **fits}],
        **dict.fromkeys(parts, 2**30),
        **dict.fromkeys(speeds, 1e8),
        "seconds": 43.0,
        "downtime_seconds": 0.1,
    }
