"""Boots the stored nodes with LVM pools, uses their VMs, and says what it found.

Run within :mod:`tests.compat.enclosure`: ``python -m tests.compat.pools.look EXPECTED.json``.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Any

from novacron.units import MIB
from tests.compat.pools.cluster import (
    ORIGINAL,
    POOLS,
    boot_once,
    connected_nodes,
    protected,
    source_host,
    start_cluster,
    wait_until_idle,
)
from tests.compat.stored_nodes import Known, StoredNode, only, set_aside
from tests.compat.vms.cluster import qemu_version, run_task, running
from tests.compat.vms.guest import ask_monitor, disk_digests, next_report
from tests.vm.sources.stand_in_lab import ProxmoxHost
from tests.waiting import wait_until

_SIZE = ("cpus", "memory_bytes", "max_cpus", "max_memory_bytes")
_TAKEOVER = ("on_node_loss", "taken_from", "taken_at")
_SOURCE = ("name", "kind", "user", "host", "port", "fingerprint", "public_key", "created_at")
_TRASH_ENTRY = ("id", "kind", "reason", "vm", "vm_id", "node", "disks", "created_at")


def look(made: Known) -> Known:
    with connected_nodes() as nodes, source_host(nodes[2]) as old:
        a, b, c = nodes
        heirs = {vm: one for vm, name in made["heirs"].items() for one in nodes if one.name == name}
        start_cluster(a, b, c)
        # The node that was off still has the records of the VMs that were taken from it.
        wait_until(lambda: not b.ask("vms")["vms"], "node-b to give up its VMs", every=0.3)
        found: Known = {
            "failed over": {
                vm: next_report(protected(one, vm)).boots[0] for vm, one in heirs.items()
            }
        }
        found["kept"] = kept = _records(a, b, c)
        found["imported"] = _finish_import(c, old)
        for node, name in ((a, "ledger"), (c, "cache")):
            [entry] = [one["id"] for one in kept["trash"] if one["vm"] == name]
            found[name] = _history(node, name, entry)
        found["grown"] = _hardware(a)
        # The manual promises saved memory only to the QEMU that saved it.
        if qemu_version() == made["qemu"]:
            found["restored memory"] = _restored_memory(a, made["ticks"])
        found["migrated back"] = {vm: _migrate(node, vm, b) for vm, node in heirs.items()}
        found["findings"] = [one for node in nodes for one in _findings(node)]
        found["set aside"] = set_aside()
    return found


def _records(a: StoredNode, b: StoredNode, c: StoredNode) -> Known:
    return {
        "pools": {node.name: _pools(node) for node in (a, b, c)},
        "images": {node.name: _images(node) for node in (a, b, c)},
        "vms": {
            one["name"]: _vm(node.ask(f"vms/{one['id']}"))
            for node in (a, b, c)
            for one in node.ask("vms")["vms"]
        },
        "trash": _each(a.ask("cluster/trash")["entries"], *_TRASH_ENTRY),
        "sources": _each(b.ask("sources")["sources"], *_SOURCE),
        "imports": _each(b.ask("sources/old")["imports"], "source_vm", "vm_id", "node", "state"),
    }


def _pools(node: StoredNode) -> Known:
    return {
        one["name"]: only(one, "id", "driver", "path", "shared")
        | {"no_failover": one.get("no_failover", "")}
        for one in node.ask("pools")["pools"]
        if one["name"] in POOLS[node.name]
    }


def _images(node: StoredNode) -> list[list[str]]:
    return sorted([one["name"], one["pool"], one["sha256"]] for one in node.ask("images")["images"])


def _vm(vm: Known) -> Known:
    return only(vm, "id", "node", "wanted", *_SIZE, *_TAKEOVER) | {
        "disks": _each(vm["disks"], "name", "kind", "pool", "size_bytes"),
        "snapshots": _each(vm["snapshots"], "name", "memory", "current"),
    }


def _finish_import(node: StoredNode, old: ProxmoxHost) -> Known:
    def guard() -> list[str]:
        return re.findall(r"(?m)^(?:lock|onboot): .*", old.configuration(ORIGINAL).read_text())

    vm = running(node, "shop")
    found = {
        "boots": next_report(vm).boots[0],
        "copy": only(vm["live_import"], "source", "vm", "limit_bytes_per_second", "halted"),
        "original before": guard(),
    }
    node.run("vm", "import", "shop", "--limit=none")
    wait_until(lambda: not node.ask("sources/old")["imports"], "the import's end", every=0.3)
    run_task(node, "POST", "vms/shop/stop", {"force": True})
    return found | {
        "original after": guard(),
        "listed": _each(node.ask("sources/old/vms")["vms"], "name", "imported_as"),
        "disk": disk_digests(node, "shop")["root"],
    }


def _history(node: StoredNode, name: str, trash_entry: str) -> Known:
    """What the guest finds on its disks as they are, as the trash has them, and in a snapshot."""
    found: Known = {"root disk": disk_digests(node, name)["root"], "now": boot_once(node, name)}
    for state, path, body in (
        ("trash", f"trash/{trash_entry}/restore", {}),
        ("first snapshot", f"vms/{name}/restore", {"snapshot": "first"}),
    ):
        run_task(node, "POST", path, body)
        wait_until_idle(node)
        found[state] = boot_once(node, name)
    return found


def _hardware(node: StoredNode) -> Known:
    """Of the VM `grown`, as its QEMU has it."""
    vm = running(node, "grown")
    memory = ask_monitor(vm, "info memory_size_summary")
    return {
        "boots": next_report(vm).boots[0],
        "vCPUs": ask_monitor(vm, "info cpus").count("CPU #"),
        "MiB": {
            kind: int(size) // MIB for kind, size in re.findall(r"(\w+) memory: (\d+)", memory)
        },
    }


def _restored_memory(node: StoredNode, saved_ticks: int) -> Known:
    run_task(node, "POST", "vms/grown/restore", {"snapshot": "one-dimm"})
    vm = running(node, "grown")
    first, second = next_report(vm), next_report(vm)
    return _hardware(node) | {"counts on": saved_ticks < first.ticks < second.ticks}


def _migrate(node: StoredNode, name: str, destination: StoredNode) -> int:
    node.run("vm", "migrate", name, "--to", destination.name)
    return next_report(protected(destination, name)).boots[0]


def _findings(node: StoredNode) -> list[str]:
    wait_until_idle(node)
    report = node.json("pool", "check")
    return [f"{node.name}: {one['summary']}" for one in report["findings"]]


def _each(views: list[Any], *names: str) -> list[Known]:
    return [only(view, *names) for view in views]


if __name__ == "__main__":
    print(json.dumps(look(json.loads(Path(sys.argv[1]).read_text())["made"])))
