"""Probes of the operating system: hypervisor, container, kernel and clock."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from os import environ

from novacron._native import clock as native_clock
from novacron.environment.fact import Value
from novacron.environment.host_files import HostFiles
from novacron.environment.probes.hardware import parse_cpuinfo

DMI_DIR = "/sys/class/dmi/id"
DMI_FILES = ("product_name", "sys_vendor", "board_vendor", "bios_vendor", "product_version")

DEVICE_TREE = "/proc/device-tree/hypervisor/compatible"
"""NUL-terminated names, most specific first: ``linux,kvm``, ``xen,xen-4.17``, ``xen,xen``."""
X86_FLAGS = re.compile(r"^flags\s*:", re.MULTILINE)  # ARM's "features" show no hypervisor

VENDORS = (  # prefixes of DMI fields, and the hypervisor that each indicates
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


def identify_hypervisor(
    *,
    dmi: list[str],
    hypervisor_flag: bool | None,
    hypervisor_type: str | None,
    privileged_xen: bool,
    device_tree: str = "",
) -> tuple[str, str]:
    """Return the host's hypervisor (``none``: bare metal, ``other``: unnamed) and the evidence.

    *hypervisor_flag* is None off x86. *device_tree* is the hypervisor node's ``compatible``.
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
    # Hyper-V reports only Microsoft's name, as Surface hardware does.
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


def probe_virtualisation(host: HostFiles) -> Value:
    """Return the hypervisor, by firmware first (CPUID misleads if nested), and KVM support."""
    cpuinfo = host.read("/proc/cpuinfo")
    flags = parse_cpuinfo(cpuinfo)["flags"]
    fields = [host.read_optional(f"{DMI_DIR}/{name}") for name in DMI_FILES]
    kind, source = identify_hypervisor(
        dmi=[field for field in fields if field],
        hypervisor_flag="hypervisor" in flags if X86_FLAGS.search(cpuinfo) else None,
        hypervisor_type=host.read_optional("/sys/hypervisor/type"),
        privileged_xen="control_d" in (host.read_optional("/proc/xen/capabilities") or ""),
        device_tree=(host.read_optional(DEVICE_TREE) or "").partition("\0")[0],
    )
    return {
        "kind": kind,
        "source": source,
        "cpu_extensions": bool({"vmx", "svm"} & set(flags)),
        # The launcher checks whether it is usable; the node's own unit has no access.
        "kvm": os.path.exists(host.path("/dev/kvm")),
    }


CONTAINER_MANAGER_FILE = "/run/host/container-manager"  # systemd's container interface


def identify_container(
    *, manager: str | None, marks: Mapping[str, bool], release: str, variables: Mapping[str, str]
) -> tuple[str, str]:
    """Return the container type or ``none``, and the evidence; Kubernetes outranks its runtime."""
    if variables.get("KUBERNETES_SERVICE_HOST"):
        return "kubernetes", "KUBERNETES_SERVICE_HOST"
    if manager:
        return manager, CONTAINER_MANAGER_FILE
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


def probe_container(host: HostFiles) -> Value:
    """Return the type of container that this process runs in, if any."""
    paths = ("/run/.containerenv", "/.dockerenv", "/proc/vz", "/proc/bc")
    kind, source = identify_container(
        manager=host.read_optional(CONTAINER_MANAGER_FILE),
        marks={path: host.exists(path) for path in paths},
        release=host.read_optional("/proc/sys/kernel/osrelease") or "",
        variables=environ,
    )
    return {"kind": kind, "source": source}


def parse_os_release(text: str) -> dict[str, str]:
    """Parse ``os-release(5)`` into unquoted fields, skipping malformed lines."""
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


def probe_kernel(host: HostFiles) -> Value:
    """Return the host's kernel version, distribution and uptime."""
    name = os.uname()
    release = parse_os_release(host.read_optional("/etc/os-release") or "")
    return {
        "system": name.sysname,
        "release": name.release,
        "version": name.version,
        "architecture": name.machine,
        "hostname": name.nodename,
        "distribution": release.get("PRETTY_NAME") or release.get("NAME"),
        "page_bytes": os.sysconf("SC_PAGESIZE"),
        "uptime_seconds": parse_uptime(host.read_optional("/proc/uptime") or ""),
    }


CLOCK_SOURCE = "/sys/devices/system/clocksource/clocksource0/current_clocksource"


def probe_clock(host: HostFiles) -> Value:
    """Return the kernel's clock synchronisation status and clock source."""
    state = native_clock.read()
    return {**state._asdict(), "source": host.read_optional(CLOCK_SOURCE)}
