"""Generate the attributes of the OpenTofu resource ``novacron_vm`` from the settings of a VM.

A setting's type and limits make its schema, its validation and its part in each request. Whether it
is offered is a decision, so a new one must be added to OFFERED or EXCLUDED.

Run by ``make docs``; tests/integrations/opentofu/test_vm_settings.py checks that the file is current.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

from novacron.cli.declarative import keys
from novacron.cli.sizes import parse_disk_size
from novacron.cli.vm.create import DEFAULT_ISO_DISK_SIZE
from novacron.orchestration.frame.hardware_requests import implied_fields
from novacron.orchestration.storage.requests import ChangeFirmware
from novacron.placement import processors
from novacron.vm.devices.cdrom import DRIVE_SLOTS
from novacron.vm.settings import (
    FULL_NAME_PATTERN,
    ROUND_FREEZE_SETTINGS,
    SETTINGS,
    Declaration,
    DiskBus,
    NicModel,
)

TARGET = Path(__file__).resolve().parents[2] / "integrations/opentofu/internal/vms/settings.gen.go"

OFFERED = {
    *("cpus", "cpu_model", "memory_bytes", "firmware", "append", "pci_devices", "display"),
    *("chipset", "os", "hyperv", "clock", "nic_queues", "boot_order", "secure_boot", "tpm"),
    *("vmgenid", "uuid", "restart", "autostart", "after", "ready", "near", "away_from", "where"),
    *("network_bps", "on_node_loss", "replicate_seconds", "on_host_shutdown", "protect", "tags"),
    *("description", "balancing", "max_cpus", "max_memory_bytes"),
    *("numa", "cpu_shares"),
    *("freeze_backups", "freeze_replicas", "freeze_sites"),
    *("disk_cache", "nic_ring", "io_threads"),
}
WRITTEN_BY_HAND = {
    **{name: name for name in ("name", "image", "kernel", "initrd", "pool", "ssh_keys")},
    **{name: name for name in ("user_data", "publish", "host_loopback", "bridge")},
    "password": "password",
    "disk_bytes": "size",
    "disk_bus": "bus",
    "iso": "isos",
    "extra_isos": "isos",
    "nics": "network",
    "nic_model": "model",
    "start": "state",
}
"""The other fields of the request that creates a VM, each with its attribute in fields.go."""
EXCLUDED = {
    "managed_by": "it marks the VMs that `novacron apply --prune` may delete",
}
"""Settings and fields that the resource does not have, each with the reason."""

_KINDS = {
    "cpu_model": "cpuModel",
    "memory_bytes": "memorySize",
    "max_memory_bytes": "memoryLimit",
    "network_bps": "bitRate",
    "replicate_seconds": "interval",
    "boot_order": "listOf(plainName, {most})",
    "pci_devices": "listOf(matching({pattern}), {most})",
    **dict.fromkeys(("after", "near", "away_from"), "setOf(vmName, {most})"),
}
"""Where the type does not say how a value is written, or whether the order of a list counts."""
_KEPT = {
    "cpu_model": "auto",
    "vmgenid": "on, once all nodes and paired sites support it",
    "disk_cache": "auto, once all nodes and paired sites support it",
    **dict.fromkeys(
        ROUND_FREEZE_SETTINGS,
        "true, or false for Windows once all nodes and paired sites support it",
    ),
    "display": "vnc with an ISO or for Windows, otherwise none",
    "firmware": "bios, or uefi with Secure Boot or for Windows",
    "chipset": "i440fx, or q35 if another setting needs it",
    "os": "linux",
    "tpm": "false, or true for Windows",
    "uuid": "empty",
}
"""What a new VM gets. An existing one keeps its value, which its guest may depend on."""
_MAXIMA = {"cpus": "max_cpus", "memory_bytes": "max_memory"}
_DESCRIPTIONS = {
    "memory_bytes": "Memory, such as 2G or 512M.",
    "max_memory_bytes": "Memory up to which the VM can grow while it runs, such as 32G, or none.",
    "network_bps": "Network bandwidth to reserve on the node, such as 800Mbit.",
    "replicate_seconds": "Replicate disk changes to another node at this interval: 30s, 5m, 1h or off.",
    "after": "Names or ids of the VMs that must be ready before this VM autostarts.",
}
_SHOWN_DEFAULTS = {
    "cpus": "1, or 2 for Windows",
    "memory_bytes": "1G, or 4G for Windows",
    "max_memory_bytes": "none",
    "replicate_seconds": "off",
    "append": "console=ttyS0 with a kernel",
    "secure_boot": "false; a Windows VM gets true and keeps its value",
}


def go_value(value: object) -> str:
    if isinstance(value, tuple | dict):
        return "none" if isinstance(value, tuple) else "object{}"
    return f"int64({value})" if type(value) is int else json.dumps(value)


def go_strings(values: Any) -> str:
    return ", ".join(map(json.dumps, values))


def kind_of(one: Declaration) -> str:
    limits = one.setting.limits
    most = limits.get("max_length", 2**20)
    pattern = json.dumps((one.setting.item_limits or limits).get("pattern", ""))
    origin = get_origin(one.type)
    if one.name in _KINDS:
        return _KINDS[one.name].format(most=most, pattern=pattern)
    if origin is Literal:
        return f"choice({go_strings(get_args(one.type))})"
    if origin is tuple:
        return f"setOf(word({pattern}), {most})"
    if one.type is int:
        return f"number({limits.get('ge', 0)}, {limits.get('le', limits.get('lt', 2**53) - 1)})"
    if one.type is str:
        return f"word({pattern})" if "pattern" in limits else f"text({most})"
    return {bool: "flag", dict: "labels"}[origin or one.type]


def is_fixed(one: Declaration) -> bool:
    return not one.setting.editable and one.name not in ChangeFirmware.model_fields


def describe(one: Declaration) -> str:
    sentences = [_DESCRIPTIONS.get(one.name, one.setting.description)]
    if get_origin(one.type) is Literal:
        sentences.append(f"One of {', '.join(get_args(one.type))}.")
    if is_fixed(one):
        sentences.append("A change replaces the VM.")
    elif not one.setting.editable:
        sentences.append("A change needs the VM stopped.")
    elif one.name in _MAXIMA:
        sentences.append(
            f"An increase within the {_MAXIMA[one.name]} that the VM was started with takes "
            "effect at once, any other change when it restarts."
        )
    elif one.hardware:
        sentences.append("A change takes effect when the VM restarts.")
    if one.name in _KEPT:
        sentences.append(f"Omitted: {_KEPT[one.name]}; an existing VM keeps its value.")
    elif one.name in _SHOWN_DEFAULTS or one.default not in ("", (), {}):
        sentences.append(f"Default: {_SHOWN_DEFAULTS.get(one.name, str(one.default).lower())}.")
    return " ".join(sentences)


def format_field(one: Declaration) -> str:
    members = [f'name: "{keys.VM[one.name].name}"', f'api: "{one.name}"', f"kind: {kind_of(one)}"]
    if one.name not in _KEPT:
        members.append(f"standard: {go_value(one.default)}")
    if is_fixed(one):
        members.append("fixed: true")
    return f"\t{{{', '.join(members)}, description: {json.dumps(describe(one))}}},\n"


def undecided(fields: Mapping[str, object]) -> set[str]:
    """Return those settings or fields of the create request that are neither offered nor excluded."""
    return fields.keys() - OFFERED - WRITTEN_BY_HAND.keys() - EXCLUDED.keys()


def rendered() -> str:
    windows = implied_fields({"os": "windows"})
    defaults = (
        f'"{keys.VM[name].name}": {go_value(windows[name])}' for name in ("cpus", "memory_bytes")
    )
    levels = (f'"{name}": {{{go_strings(one)}}}' for name, one in processors.NAMED_LEVELS.items())
    declarations = [
        f"const fullNamePattern = {json.dumps(FULL_NAME_PATTERN)}",
        f"const cpuModelPattern = {json.dumps(SETTINGS['cpu_model'].setting.limits['pattern'])}",
        f"const cpuBase = {json.dumps(processors.BASE.lower())}",
        f"const isoDiskBytes = {parse_disk_size(DEFAULT_ISO_DISK_SIZE)}",
        f"var cpuLevels = map[string][]string{{{', '.join(levels)}}}",
        f"var cpuMitigations = []string{{{go_strings(processors.MITIGATIONS)}}}",
        f"var drives = []string{{{go_strings(DRIVE_SLOTS)}}}",
        f"var diskBuses = []string{{{go_strings(get_args(DiskBus))}}}",
        f"var nicModels = []string{{{go_strings(get_args(NicModel))}}}",
        f"var windowsDefaults = object{{{', '.join(defaults)}}}",
    ]
    fields = "".join(format_field(one) for name, one in SETTINGS.items() if name in OFFERED)
    head = "// Code generated by `make docs` from novacron/vm/settings.py. DO NOT EDIT."
    parts = [head, "package vms", *declarations, f"var settings = []field{{\n{fields}}}\n"]
    return "\n\n".join(parts)


if __name__ == "__main__":
    TARGET.write_text(rendered())
