"""The request that creates a declared VM, and the other VMs that it refers to."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.keys import RELATIONS
from novacron.cli.declarative.values import limits_ports, peer_name
from novacron.cli.declarative.vm_state import ROOT_DISK
from novacron.cli.sizes import parse_disk_size
from novacron.cli.vm.create import DEFAULT_ISO_DISK_SIZE
from novacron.cli.vm.password import read_password_file
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.vms.device_models import check_boot_disk
from novacron.vm.devices.pci import BOOT_DISK_SLOT
from novacron.vm.devices.registry import validate_devices
from novacron.vm.image_defaults import ImageDefaults
from novacron.vm.settings import SETTINGS
from novacron.vm.spec import Disk, Vm

if TYPE_CHECKING:
    from novacron import responses


def create_request(name: str, wanted: View) -> dict[str, Any]:
    """Return the request for a stopped VM. Comparing that VM with *wanted* yields the rest."""
    body = {field: one for field, one in wanted.items() if field in CreateVm.model_fields}
    if "boot_order" in body:  # Other devices may be added only later.
        first = {ROOT_DISK, "net0", *(["cdrom"] if any(wanted.get("isos", ())[:1]) else [])}
        body["boot_order"] = [one for one in body["boot_order"] if one.lower() in first]
    root = wanted.get("disks", {}).get(ROOT_DISK, {})
    for field, source in (("disk_bytes", "size_bytes"), ("pool", "pool"), ("disk_bus", "bus")):
        if source in root:
            body[field] = root[source]
    if isos := [*takewhile(bool, wanted.get("isos", ()))]:
        body |= {"iso": isos[0]} | ({"extra_isos": isos[1:]} if isos[1:] else {})
        if not wanted.keys() & {"image", "disks"} and wanted.get("os") != "windows":
            body["disk_bytes"] = parse_disk_size(DEFAULT_ISO_DISK_SIZE)
    if (nics := wanted.get("nics")) and "bridge" in nics[0]:
        body |= {"bridge": nics[0]["bridge"], "nics": nics[1:]}
    return body | {"name": name, "start": False}


def declared_password(wanted: View) -> dict[str, str]:
    """Return the ``password`` of a request that sets the guest up. Reads its file, as late as that."""
    path = wanted.get("password_file")
    return {"password": read_password_file(Path(path))} if path else {}


def image_defaults(cluster: Cluster, wanted: View) -> ImageDefaults | None:
    """Return the hardware of the declared image, if that is a template."""
    image = cluster.find_image(wanted["image"]) if wanted.get("image") else None
    defaults = image.get("defaults") if image else None
    return ImageDefaults.model_validate(defaults) if defaults else None


def check_hardware(body: View, defaults: ImageDefaults | None = None) -> None:
    """Raise VmInvalidError if the settings of a create request exclude each other."""
    request = CreateVm.model_validate(dict(body))
    request = request.with_defaults(defaults) if defaults else request
    vm = Vm(name=request.name, **request.model_dump(include=set(SETTINGS), exclude_none=True))
    validate_devices(vm)
    root = Disk(name=ROOT_DISK, file="", size_bytes=0, slot=BOOT_DISK_SLOT, bus=request.disk_bus)
    check_boot_disk(vm.model_copy(update={"disks": (root,), "kernel": request.kernel}))


def referenced_vms(wanted: View) -> dict[str, str]:
    """Return the names, in lower case, of the VMs that *wanted* refers to, each with its field."""
    peers = (peer_name(rule, "vm") for rule in wanted.get("firewall", {}).get("rules", ()))
    related = {name.lower(): field for field in RELATIONS for name in wanted.get(field, ())}
    return dict.fromkeys(filter(None, peers), "firewall") | related


def without_vms(wanted: View, absent: Collection[str]) -> dict[str, Any]:
    """Return *wanted* without its references to VMs that do not exist yet.

    The firewall's ``interim_rules`` are those at the end of its rules that stand in for others.
    """
    found = dict(wanted)
    for field in found.keys() & RELATIONS:
        found[field] = [name for name in found[field] if name.lower() not in absent]
    if rules := found.get("firewall", {}).get("rules"):
        kept = [rule for rule in rules if peer_name(rule, "vm") not in absent]
        # Without its rule, a published port would be open to everyone meanwhile.
        closing = [
            rule | {"action": "deny", "peer": None}
            for rule in rules
            if rule not in kept and limits_ports(rule)
            if found["firewall"].get("inbound") == "deny"
        ]
        interim = [*found["firewall"].get("interim_rules", ()), *closing]
        found["firewall"] = found["firewall"] | {"rules": kept + closing, "interim_rules": interim}
    return found


def in_creation_order(vms: Mapping[str, View]) -> list[str]:
    """Put each VM after those that decide its place. Omits VMs whose ``after`` is circular."""
    waiting, order = dict(vms), []

    def first_ready(fields: Collection[str]) -> str | None:
        for name, vm in waiting.items():
            if not any(other.lower() in waiting for field in fields for other in vm.get(field, ())):
                return name
        return None

    # Affinity may be mutual.
    while name := first_ready(RELATIONS) or first_ready(["after"]):
        order.append(name)
        del waiting[name]
    return order


def why_unplaced(placement: responses.Placement) -> str:
    reasons = [f"{one['node']}: {one['why']}" for one in placement["excluded"]]
    return "; ".join(filter(None, (*reasons, placement.get("remedy"))))
