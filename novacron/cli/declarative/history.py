"""Shows where an existing VM will differ from one that the same lines create anew."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from novacron.cli.client_errors import NodeDeniedError
from novacron.cli.declarative import keys
from novacron.cli.declarative.changes import Change, kept_values
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.values import limits_ports
from novacron.cli.declarative.vm_changes import DEAD_RULES
from novacron.cli.declarative.vm_creation import create_request, image_defaults
from novacron.cli.declarative.vm_state import ROOT_DISK, attachment, read_firewall
from novacron.orchestration.frame.hardware_requests import implied_fields
from novacron.orchestration.frame.requests import NewNic
from novacron.placement.processors import AUTO
from novacron.vm.image_defaults import ImageDefaults
from novacron.vm.settings import ROUND_FREEZE_SETTINGS, SETTINGS

_NEW_NIC = {
    name: one.default
    for name, one in NewNic.model_fields.items()
    if name not in ("network", "ips", "mac")
}


def note_history(
    cluster: Cluster,
    change: Change,
    wanted: View,
    current: View,
    nics: Sequence[View],
    default_network: str | None,
) -> None:
    """Add the notes to *change*. *nics* are those that the VM will have."""
    current = {**current, "boot_order": current["stored_boot_order"]}
    if "firewall" not in current:
        current["firewall"] = read_firewall(cluster, current["id"])
    if "user_data" not in current:
        with contextlib.suppress(NodeDeniedError):
            current |= cluster.get(f"vms/{current['id']}/cloud-init")
    initial = _initial_values(wanted, image_defaults(cluster, wanted))
    firewall = kept_values(
        keys.FIREWALL,
        wanted.get("firewall", {}),
        current["firewall"],
        {"inbound": "allow", "outbound": "allow", "rules": []},
    )
    if (dead := current["firewall"]["dead_rules"]) and DEAD_RULES not in change.differences:
        firewall.append(f"rules: {dead} for deleted VMs")
    firewall += _kept_port_rules(current["firewall"], wanted.get("firewall", {}))
    change.note_kept(
        [
            *kept_values(keys.VM, wanted, current, initial),
            *_kept_disks(cluster, wanted, current, initial),
            *_kept_nics(wanted, nics, default_network, initial["nic_model"]),
            *(f"firewall: {text}" for text in firewall),
        ]
    )
    note_open_policies(change, wanted, current["firewall"])


def note_open_policies(change: Change, wanted: View, current: View) -> None:
    """Warn of rules that allow something, under a policy that the file leaves at allow."""
    firewall = wanted.get("firewall", {})
    for direction in ("in", "out"):
        policy = f"{direction}bound"
        actions = [
            one["action"] for one in firewall.get("rules", ()) if one["direction"] == direction
        ]
        if actions[-1:] == ["allow"] and policy not in firewall and current.get(policy) != "deny":
            change.notes.append(
                f"firewall: {policy} is allow, because the first rule denies; add `{policy}: deny` to allow only what is listed"
            )


def _kept_port_rules(firewall: View, declared: View) -> Iterator[str]:
    """On a new VM, a published port is open to everyone unless a rule or the file closes it."""
    for line in (one for one in firewall.get("effective", ()) if one["origin"] == "published"):
        port = line["traffic"]
        if port in declared.get("closed_ports", ()):
            continue
        is_named = any(limits_ports(rule, port) for rule in firewall["rules"])
        if is_named and line["action"] == "allow":
            yield f"published port {port}: open to everyone"
        elif (
            not is_named
            and line["action"] == "deny"
            and not ("closed_ports" in declared and port in firewall["closed_ports"])
        ):
            yield f"published port {port}: closed"


def _initial_values(wanted: View, defaults: ImageDefaults | None) -> dict[str, Any]:
    """Return what a new VM with these lines gets for the keys that they omit."""
    given = create_request("", wanted)
    kernel = wanted.get("kernel")
    hardware = implied_fields(given) | (defaults.around(given) if defaults else {})
    return (
        # What a new VM gets for these two depends on the releases of the nodes.
        {
            name: one.default
            for name, one in SETTINGS.items()
            if name not in ("vmgenid", "disk_cache")
        }
        | {"isos": [], "publish": [], "ssh_keys": [], "user_data": "", "host_loopback": False}
        | {"disk_bus": "virtio", "nic_model": "virtio", "cpu_model": AUTO}
        | {
            "display": "vnc" if "iso" in given else "none",
            "append": "console=ttyS0" if kernel else "",
        }
        | dict.fromkeys(ROUND_FREEZE_SETTINGS, (hardware | given).get("os") != "windows")
        | hardware
    )


def _kept_disks(cluster: Cluster, wanted: View, current: View, initial: View) -> Iterator[str]:
    declared = wanted.get("disks", {})
    new = {
        "pool": wanted.get("pool", cluster.default_pool),
        "limit_iops": 0,
        "limit_bytes_per_second": 0,
    }
    root_bus = declared.get(ROOT_DISK, {}).get("bus", initial["disk_bus"])
    for name, disk in current["disks"].items():
        if name != ROOT_DISK and name not in declared:
            yield f"disk {name}"
            continue
        usual = new | {"bus": root_bus}
        if name == ROOT_DISK and (image := cluster.find_image(wanted.get("image", ""))):
            usual["size_bytes"] = image["size_bytes"]
        # The VM's `pool` moves its disks.
        given = declared.get(name, {}) | ({"pool": ""} if "pool" in wanted else {})
        yield from (f"disk {name}: {text}" for text in kept_values(keys.DISK, given, disk, usual))


def _kept_nics(
    wanted: View, nics: Sequence[View], default_network: str | None, model: str
) -> Iterator[str]:
    implied = [{"network": default_network}] if default_network else []
    declared = {attachment(one): one for one in wanted.get("nics", implied)}
    places = [attachment(one) for one in sorted(nics, key=lambda one: one["name"] or "")]
    for nic in nics:
        place = attachment(nic)
        if place not in declared:
            yield f"NIC on {place}"
        else:
            kept = kept_values(keys.NIC, declared[place], nic, _NEW_NIC | {"model": model})
            yield from (f"NIC on {place}: {text}" for text in kept)
    if [one for one in places if one in declared] != [*declared]:
        yield f"nics: [{', '.join(places)}]"
