"""Every stored field has a key in an apply file, or is declared as left out, with the reason."""

from unittest.mock import patch

import pytest
import yaml

from novacron.cli.declarative import keys, vm_export
from novacron.cli.declarative.cluster import Cluster
from novacron.cli.declarative.values import read_rule
from novacron.cli.declarative.vm_creation import without_vms
from novacron.orchestration.backups.records import Schedule
from novacron.orchestration.frame.records.pairings import Grants, Pairing
from novacron.orchestration.frame.records.projects import Project, Quota
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.sites.copies.records import Policy
from novacron.orchestration.sites.protection.records import Protection
from novacron.vm.spec import Disk, Firewall, FirewallRule, Nic, Publish, Vm
from tests.cli.declarative.real_cluster import in_thread, real_cluster

VM_KEYS = {**keys.VM, **dict.fromkeys(keys.VM_SECTIONS)}

FIELDS = {
    Vm: (
        VM_KEYS,
        {"wanted": "state"},
        {
            "name": "the entry's name",
            "id instance_id machine_type snapshots current": "the closing remark names it",
            "removed_limits": "it limits only devices that members add later",
            "related_ids spec_version portable_nics address_bits": "the node derives it",
            "cpu_flags paravirtual": "the cluster derives it from cpu_model",
            "ejected_cpus ejected_dimms dimm_base": "what the running guest has ejected",
            "plugged_cpus dimms restart_needed generation_id": "status of the running guest",
            "created_at taken earlier_takeover move generation ancestors former_names": "history",
            "copied_from inherits_rules former_after": "history of its restores and start order",
            "pci_layout": "a remark names it",
            "importing leftovers": "work in progress",
            "password": "a secret, which password_file gives to a new VM",
            "managed_by": "the file's own name sets it",
        },
    ),
    Disk: (
        {**keys.DISK, "image": keys.VM["image"], "isos": keys.VM["isos"]},
        dict.fromkeys(("kind", "ejected", "additional"), "isos"),
        {
            "name": "the entry's name",
            "id file format slot": "the node derives it",
            "imposed_iops imposed_bytes_per_second serial": "a remark names it",
            "restoring": "work in progress",
            "config_drive": "the node derives it from os",
            "build": "part of the instance id, which the closing remark names",
        },
    ),
    Nic: (
        {**keys.NIC, "publish": keys.VM["publish"], "host_loopback": keys.VM["host_loopback"]},
        dict.fromkeys(("ipv4", "ipv6"), "ips"),
        {
            "id kind static mtu queues": "the node derives it, also from the network",
            "receive_ring": "the node derives it from the VM's nic_ring",
            "slot isolated imposed_bits_per_second": "a remark names it",
        },
    ),
    Publish: (
        keys.VM,
        dict.fromkeys(("protocol", "host_address", "host_port", "guest_port"), "publish"),
        {},
    ),
    Firewall: (keys.FIREWALL, {}, {}),
    FirewallRule: (
        keys.FIREWALL,
        dict.fromkeys(
            (
                "action",
                "direction",
                "protocol",
                "ports",
                "peer_cidr",
                "peer_network",
                "peer_vm",
                "peer_vm_name",
            ),
            "rules",
        ),
        {"governs": "a remark names the rule of an earlier release that leaves its port open"},
    ),
    GuestNetwork: (
        keys.NETWORK,
        {"encrypted": "encryption"},
        {
            "name": "the entry's name",
            "id kind created_at encryption_why": "the node derives it",
            "managed_by": "the file's own name sets it",
        },
    ),
    Schedule: (
        keys.SCHEDULE,
        {},
        {
            "name": "the entry's name",
            "paused": "the guide says so",
            "since verify_since resumed_at project_created_at": "history",
            "managed_by": "the file's own name sets it",
        },
    ),
    Project: (keys.PROJECT, {}, {"quota": "see Quota", "created_at first_id": "history"}),
    Quota: (keys.PROJECT, {}, {}),
    Pairing: (
        {},
        {},
        {
            "name": "the entry's name",
            "grants": "see Grants",
            "id wire_id state addresses listens trust token_hash token_expires_at": "the closing remark names it",
            "created_at paired_at revoked_at": "history",
        },
    ),
    Grants: (keys.GRANT, {}, {}),
    Protection: (
        keys.PROTECTION,
        {"pairing": "site"},
        {
            "name": "the entry's name",
            "policy": "see Policy",
            "created_at": "history",
            "managed_by": "the file's own name sets it",
        },
    ),
    Policy: (keys.PROTECTION, {}, {}),
}
"""For each record: its keys by field, the fields that another key expresses, and those left out."""


@pytest.mark.parametrize("record", FIELDS, ids=lambda record: record.__name__)
def test_a_field_is_expressed_or_declared_as_left_out(record):
    table, by_other_key, reasons = FIELDS[record]
    left_out = {field for fields in reasons for field in fields.split()}
    assert set(by_other_key.values()) <= table.keys()
    assert record.model_fields.keys() - table.keys() == by_other_key.keys() | left_out, (
        "give a setting a key in keys.py, or else a remark in vm_export.py and a reason here"
    )


def test_a_published_port_stays_closed_until_the_peer_of_its_rule_exists():
    rules = [*map(read_rule, ("allow tcp:5432 from web", "allow tcp:22", "allow icmp from web"))]
    interim = without_vms({"firewall": {"inbound": "deny", "rules": rules}}, ["web"])
    assert interim["firewall"]["rules"] == [*map(read_rule, ("allow tcp:22", "deny tcp:5432"))]


def keep_ports_closed(cluster):
    def open_ports():
        lines = cluster.ask("vms/db/firewall")["effective"]
        published = (one for one in lines if one["origin"] == "published")
        return [one["traffic"] for one in published if one["action"] == "allow"]

    def site(**more):
        return {"name": "shop", "networks": {"back": {"subnets": ["10.20.0.0/24"]}}, "vms": more}

    vm = {"state": "stopped", "disks": {"root": {"size": "1M"}}, "nics": ["back"]}
    ports = [f"0.0.0.0:{port}:{port}" for port in (5001, 5002, 5003, 5004)]
    rules = ["allow tcp:5001 from web", "allow tcp:5002 from 192.0.2.1"]
    firewall = {"rules": rules, "closed_ports": ["5003/tcp"]}
    both = site(db=vm | {"publish": ports, "firewall": firewall, "near": ["web"]}, web=vm)
    cluster.apply(both)
    assert open_ports() == ["tcp:5004"]
    cluster.ask("vms/web", "DELETE")
    cluster.wait_until_released()

    # The rule for a VM at another site looks the same, and must match again when that returns.
    status = cluster.ask("site-status") | {"away": [{"id": "1", "name": "web", "site": "dr"}]}
    with patch.object(Cluster, "site_status", status):
        assert "nothing to change" in cluster.apply(both)

    printed = cluster.as_yaml("db")
    assert "# Without the firewall rule `allow tcp:5001 from web (gone)`" in printed
    assert printed.endswith(vm_export.NEVER_IN_A_FILE)
    declared = yaml.safe_load(printed)["vms"]["db"]
    assert ("remove web from `near`" in printed) == bool(declared["near"])
    assert declared["firewall"]["closed_ports"] == ["tcp:5001", "tcp:5003"]
    shown = cluster.apply(printed)
    assert shown.endswith("kept: firewall: rules: 1 for deleted VMs)\nnothing to change\n")

    declared["near"] = []
    assert "rules for deleted VMs" in cluster.apply(site(db=declared), "--prune", "--yes")
    assert open_ports() == ["tcp:5004"]
    cluster.ask("vms/db", "DELETE")
    cluster.wait_until_released()
    cluster.apply(site(db=declared))
    assert open_ports() == ["tcp:5004"]

    declared["firewall"]["closed_ports"] = []
    assert "closed_ports: [tcp:5001, tcp:5003] -> []" in cluster.apply(site(db=declared))
    assert open_ports() == ["tcp:5001", "tcp:5003", "tcp:5004"]
    declared["firewall"]["closed_ports"] = ["tcp:1-9"]
    assert "not one TCP or UDP port" in str(cluster.attempt(site(db=declared)).error)


@pytest.mark.slow
async def test_a_printed_file_opens_no_port(tmp_path):
    async with real_cluster(tmp_path) as cluster:
        await in_thread(keep_ports_closed, cluster)
