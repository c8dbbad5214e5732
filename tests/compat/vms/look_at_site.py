"""What the nodes still have of the things that :mod:`tests.compat.vms.make_site` made."""

from __future__ import annotations

import re
from typing import Any

from tests.compat.stored_nodes import Known, StoredNode, only
from tests.compat.vms.cluster import SITE_FILE, run_task, running
from tests.compat.vms.guest import disk_digests, next_report, pci_devices
from tests.waiting import wait_until

_NETWORK = (
    *("id", "kind", "created_at", "bridge", "vlan", "subnets", "gateways", "dns", "domain", "mtu"),
    *("nat", "outside_addresses", "encrypted", "default"),
)
_NIC = (
    *("name", "kind", "network", "mac", "addresses", "mtu", "model"),
    *("anti_spoofing", "limit_bits_per_second"),
)
_RULE = ("number", "action", "direction", "traffic", "peer")
_BACKUP = ("id", "vm", "vm_id", "created_at", "schedule", "incremental", "complete")
_SCHEDULE = (
    *("name", "target", "all", "vms", "tags", "at", "days", "time_zone"),
    *("keep_last", "keep_daily", "keep_weekly", "keep_monthly"),
)
_TRASH_ENTRY = ("id", "kind", "reason", "vm", "vm_id", "node", "disks", "created_at")


def look_at_site(a: StoredNode, b: StoredNode, c: StoredNode) -> Known:
    found = {
        "site VMs": {"shop": _vm(a, "shop"), "vault": _vm(c, "vault")},
        "networks": {
            one["name"]: _network(b, one["name"]) for one in b.ask("networks")["networks"]
        },
        "in the kernel": _kernel_rules(a, b, c),
        "differs from its file": a.json("apply", str(SITE_FILE), "--dry-run")["changed"],
        "targets": _each(b.ask("backup-targets")["targets"], "name", "location"),
        "schedules": _each(b.ask("backup-schedules")["schedules"], *_SCHEDULE),
        "backups": _each(c.ask("backup-targets/safe/backups")["backups"], *_BACKUP),
        "trash": _each(b.ask("cluster/trash")["entries"], *_TRASH_ENTRY),
        "pools": _each(b.ask("pools")["pools"], "name", "driver", "path", "id"),
    }
    return found | {
        "restored backup": _restored_backup(c),
        "restored trash": _restored_trash(c, found["trash"]),
    }


def _vm(node: StoredNode, name: str) -> Known:
    vm, firewall = running(node, name), node.ask(f"vms/{name}/firewall")
    return (
        only(vm, "tags", "description", "tpm")
        | _boots(vm)
        | {
            "pci": pci_devices(vm),
            "nics": _each(vm["nics"], *_NIC),
            "policy": only(firewall, "inbound", "outbound"),
            "rules": _each(firewall["rules"], *_RULE),
        }
    )


def _network(node: StoredNode, name: str) -> Known:
    def works() -> bool:
        view = node.ask(f"networks/{name}")
        has_gateway = view["kind"] == "lan" or view["gateway_node"] is not None
        return has_gateway and all(one["ready"] for one in view["nodes"])

    wait_until(works, every=0.2)
    view = node.ask(f"networks/{name}")
    return only(view, *_NETWORK) | {
        "nodes": sorted(one["name"] for one in view["nodes"]),
        "nics": {one["vm"]: only(one, "mac", "addresses", "publish") for one in view["nics"]},
    }


def _kernel_rules(*nodes: StoredNode) -> Known:
    """Whether the hosts' nftables name the ports; how the rules are written is not promised."""

    def has_port(node: StoredNode, port: int) -> bool:
        assert node.namespace is not None
        return bool(re.search(rf"\b{port}\b", node.namespace.run(["nft", "list", "ruleset"])))

    wait_until(lambda: any(has_port(node, 8443) for node in nodes), every=0.2)
    return {"firewall on": [node.name for node in nodes if has_port(node, 5432)]}


def _restored_backup(node: StoredNode) -> Known:
    run_task(node, "POST", "backup-targets/safe/restore", {"source": "vault", "name": "vault-2"})
    digests = disk_digests(node, "vault-2")
    run_task(node, "POST", "vms/vault-2/start", {})
    return {"disks": digests} | _boots(running(node, "vault-2"))


def _restored_trash(node: StoredNode, entries: list[Known]) -> Known:
    [entry] = [one for one in entries if one["vm"] == "vault"]
    run_task(node, "POST", f"trash/{entry['id']}/restore", {})
    return _boots(running(node, "vault"))


def _boots(vm: Known) -> Known:
    report = next_report(vm)
    return {"boots": report.boots, "TPM boots": report.tpm_boots}


def _each(views: list[Any], *names: str) -> list[Known]:
    return [only(view, *names) for view in views]
