"""Probes of the operating system: hypervisor, container, kernel and clock."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from os import environ

from novacron._native import clock as native_clock
from novacron.environment.fact import Value
from novacron.environment.machine import Machine
from novacron.environment.probes.hardware import parse_cpuinfo

DMI = "/sys/class/dmi/id"
DMI_FILES = ("product_name", "sys_vendor", "board_vendor", "bios_vendor", "product_version")

DEVICE_TREE = "/proc/device-tree/hypervisor/compatible"
"""Names by falling precision, each ended by a zero: ``linux,kvm``, ``xen,xen-4.17``, ``xen,xen``."""
X86_FLAGS = re.compile(r"^flags\s*:", re.MULTILINE)
"""ARM calls them features, and has none that tells of a hypervisor."""

VENDORS = (
    ("KVM", "kvm"),
    ("OpenStack", "kvm"),
    ("KubeVirt", "kvm"),
    ("Amazon EC2", "amazon"),
    ("Google Compute Engine", "google"),
    ("QEMU", "qemu"),
    ("VMware", "vmware"),
    ("VMW", "vmware"),
    ("innotek GmbH", "oracle"),
    ("VirtualBox", "oracle"),
    ("Xen", "xen"),
    ("Bochs", "bochs"),
    ("Parallels", "parallels"),
    ("BHYVE", "bhyve"),
    ("Hyper-V", "microsoft"),
    ("Apple Virtualization", "apple"),
)
"""Starts of a firmware field, and what they mean. A table, because vendors are data."""


def hypervisor_of(
    *,
    dmi: list[str],
    hypervisor_flag: bool | None,
    hypervisor_type: str | None,
    privileged_xen: bool,
    device_tree: str = "",
) -> tuple[str, str]:
    """The kind of machine and what gave it away.

    ``none`` means bare metal; ``other`` a hypervisor that does not say its name.

    Args:
      hypervisor_flag: the flag that x86 shows to guests; None where the CPU has no such flag, and the
        names of products must do.
      device_tree: what the hypervisor node of a machine without DMI is compatible with.
    """
    if hypervisor_flag is None:
        is_guest = not any("metal" in field.lower() for field in dmi)
        has_microsoft = "Virtual Machine" in dmi
    else:
        is_guest = has_microsoft = hypervisor_flag
    if privileged_xen:
        return "none", "xen control domain"
    for field in dmi:
        for start, kind in VENDORS:
            if field.startswith(start):
                # EC2 and GCE bare metal carry the same names.
                if kind in ("amazon", "google") and not is_guest:
                    return "none", "dmi"
                return kind, "dmi"
    # Hyper-V hides behind Microsoft's name, which Surface hardware carries too.
    if any(field.startswith("Microsoft Corporation") for field in dmi) and has_microsoft:
        return "microsoft", "dmi"
    if hypervisor_type:
        return hypervisor_type, "/sys/hypervisor"
    if hypervisor_flag:
        return "other", "cpu flag"
    if device_tree:
        kind = device_tree.partition(",")[2] if device_tree.startswith("linux,") else device_tree
        return kind.partition(",")[0], "device tree"
    return "none", ""


def virtualisation(machine: Machine) -> Value:
    """Which hypervisor this machine runs on, and whether it can run guests itself.

    The order follows what ``systemd-detect-virt`` found out the hard way: firmware names first, since a
    nested or enlightened guest shows the CPU signature of another hypervisor.
    """
    cpuinfo = machine.read("/proc/cpuinfo")
    flags = parse_cpuinfo(cpuinfo)["flags"]
    fields = [machine.read_if_there(f"{DMI}/{name}") for name in DMI_FILES]
    kind, source = hypervisor_of(
        dmi=[field for field in fields if field],
        hypervisor_flag="hypervisor" in flags if X86_FLAGS.search(cpuinfo) else None,
        hypervisor_type=machine.read_if_there("/sys/hypervisor/type"),
        privileged_xen="control_d" in (machine.read_if_there("/proc/xen/capabilities") or ""),
        device_tree=(machine.read_if_there(DEVICE_TREE) or "").partition("\0")[0],
    )
    return {
        "kind": kind,
        "source": source,
        "cpu_extensions": bool({"vmx", "svm"} & set(flags)),
        # Whether it can be used is for the launcher to find out: the node's unit has no access.
        "kvm": os.path.exists(machine.path("/dev/kvm")),
    }


MANAGER = "/run/host/container-manager"
"""Where container managers leave their name (systemd's container interface)."""


def container_of(
    *, manager: str | None, marks: Mapping[str, bool], release: str, variables: Mapping[str, str]
) -> tuple[str, str]:
    """The kind of container and what gave it away; ``none`` outside of one.

    Kubernetes comes first: inside a pod the runtime's marks are there as well, and say less.
    """
    if variables.get("KUBERNETES_SERVICE_HOST"):
        return "kubernetes", "KUBERNETES_SERVICE_HOST"
    if manager:
        return manager, MANAGER
    if variables.get("container"):
        return variables["container"], "container variable"
    for path, kind in (("/run/.containerenv", "podman"), ("/.dockerenv", "docker")):
        if marks.get(path):
            return kind, path
    if marks.get("/proc/vz") and not marks.get("/proc/bc"):
        return "openvz", "/proc/vz"
    if "microsoft" in release.lower():
        return "wsl", "kernel release"
    return "none", ""


def container(machine: Machine) -> Value:
    """Whether this process runs in a container, and in which kind."""
    paths = ("/run/.containerenv", "/.dockerenv", "/proc/vz", "/proc/bc")
    kind, source = container_of(
        manager=machine.read_if_there(MANAGER),
        marks={path: machine.exists(path) for path in paths},
        release=machine.read_if_there("/proc/sys/kernel/osrelease") or "",
        variables=environ,
    )
    return {"kind": kind, "source": source}


def parse_os_release(text: str) -> dict[str, str]:
    """Fields of ``os-release(5)``, unquoted; lines of another shape are passed over."""
    fields = {}
    for line in text.splitlines():
        key, separator, value = line.strip().partition("=")
        if separator and key and not key.startswith("#"):
            if len(value) >= 2 and value[0] == value[-1] and value[0] in "\"'":
                value = value[1:-1]
            fields[key] = value
    return fields


def parse_uptime(text: str) -> float | None:
    words = text.split()
    try:
        return float(words[0]) if words else None
    except ValueError:
        return None


def kernel(machine: Machine) -> Value:
    """Kernel and distribution."""
    name = os.uname()
    release = parse_os_release(machine.read_if_there("/etc/os-release") or "")
    return {
        "system": name.sysname,
        "release": name.release,
        "version": name.version,
        "architecture": name.machine,
        "hostname": name.nodename,
        "distribution": release.get("PRETTY_NAME") or release.get("NAME"),
        "page_bytes": os.sysconf("SC_PAGESIZE"),
        "uptime_seconds": parse_uptime(machine.read_if_there("/proc/uptime") or ""),
    }


CLOCK_SOURCE = "/sys/devices/system/clocksource/clocksource0/current_clocksource"


def clock(machine: Machine) -> Value:
    """Whether the clock is synchronised, as the kernel was told by the time service."""
    state = native_clock.read()
    return {
        **state._asdict(),
        "source": machine.read_if_there(CLOCK_SOURCE),
    }
