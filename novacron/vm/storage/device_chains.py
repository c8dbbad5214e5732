"""Names a chain of qcow2 volumes on block devices for QEMU and its tools. Pure.

Every device is spelled out and the chain is ended, so that no header chooses what is opened. All
I/O is direct, because another host may have written what this one has cached.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from novacron.vm.storage.block_nodes import DEVICE_DRIVER

OPTIONS: Final = {"discard": "ignore"}
"""For each qcow2 node. QEMU passes over freed clusters that are too scattered for a request, so
a volume whose guest discards would grow beyond its full size, and then beyond its device."""


def device_node(path: Path) -> dict[str, Any]:
    cache = {"direct": True}
    return {"driver": DEVICE_DRIVER, "filename": str(path), "discard": "unmap", "cache": cache}


def chain_node(paths: Sequence[Path], **options: Any) -> dict[str, Any]:
    """Return the node of the first of *paths*, above the others. Each also gets the *options*."""
    backing = chain_node(paths[1:], **options) if paths[1:] else None
    return (
        {"driver": "qcow2", "file": device_node(paths[0]), "backing": backing} | OPTIONS | options
    )


def unlocked(node: dict[str, Any]) -> dict[str, Any]:
    """Return a :func:`chain_node` that takes no image locks. A sharing reader still takes one."""
    below = {"backing": unlocked(node["backing"])} if node.get("backing") else {}
    return node | {"file": node["file"] | {"locking": "off"}} | below


def json_name(node: dict[str, Any]) -> str:
    return "json:" + json.dumps(node)


def name_of(paths: Sequence[Path], **options: Any) -> str:
    return json_name(chain_node(paths, **options))
