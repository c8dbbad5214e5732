"""An existing VM as a file, with remarks on what that leaves out: what ``vm show --yaml`` prints."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from novacron.cli.client_errors import NodeDeniedError
from novacron.cli.declarative import keys
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.values import as_auto, limits_ports, write_rule
from novacron.cli.declarative.vm_state import (
    FOREIGN_PEER,
    GONE_PEER,
    as_declaration,
    attachment,
    dump,
    port_nic,
    publishing_nic,
    read_state,
)
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.vm.settings import ROUND_FREEZE_SETTINGS

if TYPE_CHECKING:
    from novacron import responses

NEVER_IN_A_FILE: Final = """\
# A VM that this file creates is a new one. It lacks this VM's disk contents, UEFI and TPM state,
# snapshots and backups, its machine type, and its place in backup schedules and site protections.
# It gets its own id, cloud-init instance id and node, and a new UUID unless `uuid` is set.
"""
_IMPOSED: Final = {
    "imposed_iops": "limit_iops",
    "imposed_bytes_per_second": "limit_bytes_per_second",
    "imposed_bits_per_second": "limit_bits_per_second",
}


def format_yaml(cluster: Cluster, vm: responses.Vm) -> str:
    """Return a file that changes nothing of *vm*, and creates it again if it is deleted."""
    cluster.enter(project_of(vm["name"]))
    vm = cluster.names.vm(vm)
    remarks = []
    if any(nic.get("isolated") for nic in vm["nics"]):
        remarks.append("Its NICs are isolated, as it is a trial. A file cannot say that.")
    try:
        state = read_state(cluster, vm, ["firewall", "user_data"])
    except NodeDeniedError:
        state = read_state(cluster, vm, ["firewall"])
        remarks.append("Without ssh_keys and user_data, which only an operator may read.")
    firewall = state.pop("firewall")
    if vm.get("networks"):
        state["firewall"] = _declarable_firewall(firewall, remarks)
    elif firewall["stored_rules"] or "deny" in (firewall["inbound"], firewall["outbound"]):
        remarks.append("Without the firewall, which filters nothing outside guest networks.")
    remarks += (*_remarks_on_devices(state), *_remarks_on_relations(cluster, state))
    remarks += _remarks_on_kept(vm)
    state |= {"node": None, "cpu_model": state["cpu_model"] or None}
    if vm.get("cpu_flags"):  # Written out, the model would lose them when the VM is created again.
        state["cpu_model"] = as_auto(state["cpu_model"])
    state |= {"uuid": state["uuid"] or None, "vmgenid": vm.get("vmgenid")}
    state["disk_cache"] = vm.get("disk_cache")
    for name in ROUND_FREEZE_SETTINGS:  # For Windows, no line would mean off.
        state[name] = vm.get(name) if state["os"] == "windows" or not state[name] else None
    if not state["disks"]:
        state["pool"] = next((one["pool"] for one in vm["disks"] if one["kind"] == "seed"), None)
    for nic in state["nics"]:
        if nic.get("bridge"):
            del nic["mac"]
    # Older releases do not know the key, so a file has it only if it could go elsewhere without.
    is_elsewhere = {cluster.project, cluster.selected_project} - {DEFAULT_PROJECT, ""}
    project = {"project": cluster.project} if is_elsewhere else {}
    document = {**project, "vms": {vm["name"]: as_declaration(state)}}
    return "".join(f"# {one}\n" for one in remarks) + dump(document) + NEVER_IN_A_FILE


def _declarable_firewall(firewall: View, remarks: list[str]) -> dict[str, Any]:
    """Return what a file can say of a firewall. No port opens for a rule that it leaves out."""
    found, rules = dict(firewall), firewall["rules"]
    remarks += (
        f"Without the firewall rule `{write_rule(rule)}`, which matches nothing now."
        for rule in firewall["stored_rules"]
        if (rule["peer"] or "").endswith(GONE_PEER)
    )
    if any((rule["peer"] or "").endswith(FOREIGN_PEER) for rule in rules):
        remarks.append("Without the firewall's rules, because one names a VM of another project:")
        remarks += (f"  {write_rule(rule)}" for rule in rules)
        found["rules"], rules = None, []

    def has_rule(port: str) -> bool:
        return any(limits_ports(rule, port) for rule in rules)

    closed = (port for port in firewall["limited_ports"] if not has_rule(port))
    # Older releases do not know the key.
    found["closed_ports"] = sorted({*firewall["closed_ports"], *closed}) or None
    remarks += (
        f"The published port {port} is open to everyone, but on a new VM only to its rules' peers."
        for port in filter(has_rule, firewall["open_ports"])
    )
    return found


def _remarks_on_devices(state: View) -> Iterator[str]:
    nics = state["nics"]
    devices = {f"disk {name}": disk for name, disk in state["disks"].items()}
    devices |= {f"NIC {nic['name']}": nic for nic in nics}
    for title, device in devices.items():
        if any(device.get(one) not in (None, 0, device.get(own)) for one, own in _IMPOSED.items()):
            yield f"Without the administrator's limit on {title}, above the project's own."
    for number, nic in enumerate(nics):
        if nic.get("bridge"):
            yield f"Without the MAC of the NIC on {attachment(nic)}, which a new VM cannot ask for."
        if nic["name"] not in (None, f"net{number}"):
            yield f"On a new VM, NIC {nic['name']} is net{number}."
    if (holder := publishing_nic(state)) and (usual := port_nic(nics)) and holder != usual:
        yield f"The published ports lead to the NIC on {attachment(holder)}, but on a new VM to that on {attachment(usual)}."


def _remarks_on_kept(vm: responses.Vm) -> Iterator[str]:
    for nic in vm["nics"]:
        if address := nic.get("kept_address"):
            yield f"Without the PCI address {address} of NIC {nic['name']}, which only an import keeps."
    for disk in vm["disks"]:
        if disk.get("serial"):
            yield f"Without the serial number of disk {disk['name']}, which only an import keeps."


def _remarks_on_relations(cluster: Cluster, state: View) -> Iterator[str]:
    for field in keys.RELATIONS:
        for name in state[field]:
            if name.lower() not in cluster.vms:
                yield f"To create the VM again, remove {name} from `{field}`: that VM is not here."
