"""An existing VM in the terms of a declarative file: what ``apply`` compares and ``--yaml`` prints."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Any

import yaml

from novacron.cli.declarative import keys
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.values import read_peer
from novacron.vm.devices.cdrom import DRIVE_SLOTS
from novacron.vm.settings import SETTINGS

if TYPE_CHECKING:
    from novacron import responses

ROOT_DISK = "root"
NEEDS_STOP = "needs the VM stopped; stop it and apply again"
FOREIGN_PEER = " (in another project)"
GONE_PEER = " (gone)"


def read_state(cluster: Cluster, vm: responses.Vm, fields: Collection[str]) -> dict[str, Any]:
    """Return the fields of the view *vm*; those that take another call only if in *fields*."""
    state: dict[str, Any] = {
        name: one.default if vm.get(name) is None else vm.get(name)
        for name, one in SETTINGS.items()
    }
    state = {name: [*one] if isinstance(one, tuple) else one for name, one in state.items()}
    disks = [disk for disk in vm["disks"] if disk["kind"] == "disk"]
    images = vm.get("images", [])
    drives = {
        one["name"]: cluster.image_name(one["image"], images)
        for one in vm["disks"]
        if one["kind"] == "cdrom"
    }
    isos = [drives.get(name) for name in DRIVE_SLOTS]
    while isos and not isos[-1]:
        isos.pop()
    devices = {one.get("name") for one in (*vm["disks"], *vm["nics"])}
    state |= {
        "id": vm["id"],
        "is_older_release": "managed_by" not in vm,
        "node": vm["node"],
        "state": "stopped" if vm["state"] == "stopped" else "running",
        "image": _root_image(cluster, vm, disks),
        "kernel": cluster.image_name(vm["kernel"], images),
        "initrd": cluster.image_name(vm["initrd"], images),
        "images": images,
        "drives": drives,
        "isos": isos,
        # The order may still name a device that was removed.
        "boot_order": [name for name in state["boot_order"] if name in devices],
        "stored_boot_order": state["boot_order"],
        "publish": vm["publish"],
        "host_loopback": any(nic.get("host_loopback") for nic in vm["nics"]),
        "disks": {disk["name"].lower(): _disk(disk) for disk in disks},
        "nics": [*map(_nic, vm["nics"])],
    }
    if "firewall" in fields:
        state["firewall"] = read_firewall(cluster, vm["id"])
    if "ssh_keys" in fields or "user_data" in fields:
        state |= cluster.get(f"vms/{vm['id']}/cloud-init")
    return state


def _root_image(cluster: Cluster, vm: responses.Vm, disks: list[responses.DiskView]) -> str | None:
    if disks and disks[0]["image"]:
        return cluster.image_name(disks[0]["image"], vm.get("images", ()))
    # A disk that was moved or restored no longer needs its image. The name may also be an ISO's.
    image = cluster.find_image(vm["image"]) if vm["image"] else None
    return image["reference"] if image and image["kind"] == "disk" else None


def _disk(disk: responses.DiskView) -> dict[str, Any]:
    limits = {name: disk.get(name) or 0 for name in ("limit_iops", "limit_bytes_per_second")}
    return {"bus": "virtio", **disk, **limits}


def _nic(nic: responses.NicView) -> dict[str, Any]:
    common = {field: nic.get(field) for field in ("name", "kind", "mac", "publishes", "managed_by")}
    common["model"] = nic.get("model", "virtio")
    common["kept_name"] = nic.get("kept_name")
    if nic.get("network"):
        return {**nic, **common, "bridge": None, "ips": nic["addresses"]}
    return common | ({"network": "user"} if nic["kind"] == "user" else {"bridge": nic["bridge"]})


def _peer(cluster: Cluster, shown: str) -> str:
    """No file can name a VM of another project, so its rule differs from all of a file's."""
    return f"vm:{shown}" if shown.endswith(FOREIGN_PEER) else cluster.names.peer(read_peer(shown))


def read_firewall(cluster: Cluster, vm_id: str) -> dict[str, Any]:
    firewall: responses.VmFirewall = cluster.get(f"vms/{vm_id}/firewall")
    rules = [
        {
            **{name: rule[name] for name in ("action", "direction", "traffic")},
            "peer": rule["peer"] and _peer(cluster, rule["peer"]),
        }
        for rule in firewall["rules"]
        # A rule for a deleted VM matches nothing, also not a new VM of that name.
        if not (rule["peer"] or "").endswith(GONE_PEER)
    ]
    published = [one for one in firewall.get("effective", ()) if one["origin"] == "published"]
    return {
        **firewall,
        "rules": rules,
        "stored_rules": firewall["rules"],
        "dead_rules": len(firewall["rules"]) - len(rules),
        "closed_ports": firewall.get("closed_ports", []),
        "knows_closed_ports": "closed_ports" in firewall,  # Release 290191266 does not.
        # The published ports that are not open to everyone, and those that are.
        "limited_ports": [one["traffic"] for one in published if one["action"] == "deny"],
        "open_ports": [one["traffic"] for one in published if one["action"] == "allow"],
    }


def attachment(nic: View) -> str:
    return nic.get("network") or f"bridge {nic['bridge']}"


def keeps_running(wanted: View, current: View) -> bool:
    return "stopped" not in (current.get("state", "stopped"), wanted.get("state"))


def port_nic(nics: Sequence[View]) -> View | None:
    """Return the NIC to which a node leads the ports that a VM publishes from now on."""
    return next((one for kind in ("private", "user") for one in nics if one["kind"] == kind), None)


def publishing_nic(current: View) -> View | None:
    """Return the NIC that has a VM's published ports. An older node does not say which."""
    if not current.get("publish"):
        return None
    nics = current["nics"]
    return next((one for one in nics if one["publishes"]), None) or port_nic(nics)


def as_declaration(state: View) -> dict[str, Any]:
    """Return a VM's fields as a file has them."""
    found = keys.written(keys.VM, state)
    if "disks" in state:
        found["disks"] = {
            one.get("name", name): keys.written(keys.DISK, one)
            for name, one in state["disks"].items()
        }
    if "nics" in state:
        found["nics"] = [keys.written(keys.NIC, nic) for nic in state["nics"]]
    if "firewall" in state:
        found["firewall"] = keys.written(keys.FIREWALL, state["firewall"])
    return found


class _Dumper(yaml.SafeDumper):
    def represent_text(self, text: str) -> yaml.ScalarNode:
        is_plain = text.replace("\n", "").isprintable()
        style = '"' if not is_plain else "|" if "\n" in text else None
        return self.represent_scalar("tag:yaml.org,2002:str", text, style)


_Dumper.add_representer(str, _Dumper.represent_text)


def dump(document: View) -> str:
    return yaml.dump(document, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=2**20)
