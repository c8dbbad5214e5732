"""Boots three stored nodes, uses their VMs, and says what it found.

Run within :mod:`tests.compat.enclosure`: ``python -m tests.compat.vms.look EXPECTED.json``.
"""

from __future__ import annotations

import base64
import json
import sys
from pathlib import Path
from typing import Any

import trio

from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.member import Member
from tests.compat.stored_nodes import Known, StoredNode, killed_at_the_end, only, set_aside
from tests.compat.vms.cluster import (
    NAMES,
    image_server,
    qemu_version,
    run_task,
    running,
    serving_voters,
    start_together,
)
from tests.compat.vms.guest import next_report, pci_devices
from tests.compat.vms.hosts import connect_hosts
from tests.compat.vms.look_at_site import look_at_site
from tests.waiting import wait_until

_SETTINGS = (
    *("id", "cpus", "memory_bytes", "image", "publish", "wanted", "restart", "autostart", "after"),
    *("on_node_loss", "replicate_seconds", "taken_from", "firmware", "display"),
)
_FIXED_AT_FIRST_START = ("machine_type", "cpu_model")
_BOOTED_BY_THE_RELEASE = ("web", "db", "mail")


def look(made: Known) -> Known:
    with image_server(stalls=False), killed_at_the_end(*NAMES) as (a, b, c):
        if "site" in made:
            connect_hosts(a, b, c)
        # The third node stays down for now: it would renew the replica of its VM.
        start_together(a, b)
        found: Known = {"tasks": _finished_tasks(a, made["tasks"]), "replica": _replica(a, b)}
        c.start()
        wait_until(lambda: len(serving_voters(a)) == len(NAMES), every=0.2)
        # ca96932b does not start a VM with its node while a task holds it, as the clone did.
        if a.ask("vms/web")["state"] in ("stopped", "unknown"):
            run_task(a, "POST", "vms/web/start", {})
        found["guests"] = {
            name: _guest(node, name)
            for node, name in ((a, "web"), (a, "web-2"), (b, "db"), (c, "mail"))
        }
        found["nodes"] = {node.name: _node(node) for node in (a, b, c)}
        found["etcd"] = trio.run(_etcd, a)
        if "site" in made:
            found |= look_at_site(a, b, c)
        run_task(a, "POST", "vms/web/restore", {"snapshot": "disks-only"})
        found["restored disks"] = _guest(a, "web")
        # The manual promises saved memory only to the QEMU that saved it.
        if qemu_version() == made["qemu"]:
            found["restored memory"] = _restored_memory(a, made["ticks"])
        found["set aside"] = set_aside()
    return found


def _finished_tasks(node: StoredNode, ids: list[str]) -> Known:
    def tasks() -> list[Known]:
        return [node.ask(f"tasks/{id}") for id in ids]

    wait_until(
        lambda: all(one["state"] not in ("waiting", "running") for one in tasks()), every=0.3
    )
    return {f"{one['kind']} {one['subject']}": one["error"] or one["state"] for one in tasks()}


def _replica(*nodes: StoredNode) -> Known:
    """The replica of the VM whose node is down, and what a VM made from it finds on its disk."""
    [(holder, replica)] = [
        (node, one)
        for node in nodes
        for one in node.ask("replicas")["replicas"]
        if one["name"] == "mail"
    ]
    cordon = holder.ask("node/capacity")
    if cordon["cordoned"]:
        holder.run("node", "uncordon")
    run_task(holder, "POST", "replicas/mail/clone", {"name": "mail-2"})
    run_task(holder, "POST", "vms/mail-2/start", {})
    boots = next_report(running(holder, "mail-2")).boots
    run_task(holder, "DELETE", "vms/mail-2?force=true")
    if cordon["cordoned"]:
        holder.run("node", "cordon", "--reason", cordon["reason"])
    return {"on": holder.name, "boots": boots} | only(replica, "id", "source", "copied_at")


def _guest(node: StoredNode, name: str) -> Known:
    vm = running(node, name)
    return {"boots": next_report(vm).boots, "pci": pci_devices(vm)}


def _restored_memory(node: StoredNode, saved_ticks: int) -> Known:
    run_task(node, "POST", "vms/web/restore", {"snapshot": "with-memory"})
    vm = running(node, "web")
    first, second = next_report(vm), next_report(vm)
    return _guest(node, "web") | {"counts on": saved_ticks < first.ticks < second.ticks}


def _node(node: StoredNode) -> Known:
    return {
        "id": node.ask("status")["node_id"],
        "cordon": only(node.ask("node/capacity"), "cordoned", "reason"),
        "images": {one["name"]: one["sha256"] for one in node.ask("images")["images"]},
        "vms": {one["name"]: _vm(node.ask(f"vms/{one['id']}")) for one in node.ask("vms")["vms"]},
    }


def _vm(vm: Known) -> Known:
    found = only(vm, *_SETTINGS) | {
        "disks": [only(disk, "name", "kind", "pool", "size_bytes") for disk in vm["disks"]],
        "snapshots": [only(one, "name", "memory", "current") for one in vm["snapshots"]],
    }
    if vm["name"] in _BOOTED_BY_THE_RELEASE:
        found |= only(vm, *_FIXED_AT_FIRST_START) | {"macs": [nic["mac"] for nic in vm["nics"]]}
    return found


async def _etcd(node: StoredNode) -> Known:
    """Asked of etcd itself: a state that was founded anew has other ids and revisions."""
    [socket] = node.data.glob("**/client:1")
    member = Member(Address(f"unix:{socket}"))
    bounds = {"key": b"/nc/1/vm/", "range_end": b"/nc/1/vm0"}
    request = {name: base64.b64encode(key).decode() for name, key in bounds.items()}
    try:
        answer: Any = await member.ask("kv/range", request)
        members = await member.seats()
    finally:
        await member.aclose()
    return {
        "cluster": answer["header"]["cluster_id"],
        "members": {one.name: str(one.id) for one in members},
        "created at revision": {
            base64.b64decode(one["key"]).decode(): one["create_revision"] for one in answer["kvs"]
        },
    }


if __name__ == "__main__":
    print(json.dumps(look(json.loads(Path(sys.argv[1]).read_text())["made"])))
