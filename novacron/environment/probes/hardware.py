"""Probes of CPUs, memory and NUMA nodes."""

from __future__ import annotations

import os

from novacron.environment.fact import FactUnknownError, Value
from novacron.environment.host_files import HostFiles

FLAGS = frozenset({"vmx", "svm", "hypervisor", "aes", "avx2", "avx512f", "sha_ni", "amx_tile"})
"""The CPU flags relevant to virtualisation, encryption, compression and ML."""


def parse_cpuinfo(text: str) -> dict[str, Value]:
    """Parse model, cores, sockets and flags from ``/proc/cpuinfo``; None for missing fields."""
    model: str | None = None
    flags: set[str] = set()
    cores: set[tuple[str, str]] = set()
    sockets: set[str] = set()
    socket = ""
    for line in text.splitlines():
        key, separator, value = line.partition(":")
        key, value = key.strip().lower(), value.strip()
        if not separator:
            socket = ""
        elif key == "model name" and model is None:
            model = value
        elif key == "physical id":
            socket = value
            sockets.add(value)
        elif key == "core id":
            cores.add((socket, value))
        elif key in ("flags", "features") and not flags:
            flags.update(value.split())
    return {
        "model": model,
        "cores": len(cores) or None,
        "sockets": len(sockets) or None,
        "flags": sorted(flags & FLAGS),
    }


def parse_cpu_list(text: str) -> set[int]:
    """Parse a kernel CPU list such as ``0-3,8,10-11``; raise ValueError if it is invalid."""
    cpus: set[int] = set()
    for part in text.strip().split(","):
        if not part.strip():
            continue
        first, separator, last = part.partition("-")
        low = int(first)
        high = int(last) if separator else low
        # NR_CPUS is at most 8192; the bound keeps a corrupt file from exhausting memory.
        if not 0 <= low <= high < 65536:
            raise ValueError(f"not a list of CPUs: {text!r}")
        cpus.update(range(low, high + 1))
    return cpus


def usable_cpus() -> int:
    """Return the number of CPUs this process may run on, by affinity and cpuset."""
    return len(os.sched_getaffinity(0))


def probe_cpu(host: HostFiles) -> Value:
    """Return the host's online and usable CPU counts, model, topology and flags."""
    info = parse_cpuinfo(host.read("/proc/cpuinfo"))
    online = host.read_optional("/sys/devices/system/cpu/online")
    count = len(parse_cpu_list(online)) if online else os.cpu_count()
    if not count:
        raise FactUnknownError("the kernel does not report the number of CPUs")
    return {"online": count, "usable": usable_cpus(), **info}


def parse_meminfo(text: str) -> dict[str, int]:
    """Parse ``/proc/meminfo``, converting kB values to bytes and skipping unknown line formats."""
    fields: dict[str, int] = {}
    for line in text.splitlines():
        key, separator, rest = line.partition(":")
        words = rest.split()
        if not separator or not words or not (words[0].isascii() and words[0].isdigit()):
            continue
        if len(words[0]) > 18:
            continue
        fields[key.strip()] = int(words[0]) * (1024 if words[1:2] == ["kB"] else 1)
    return fields


def probe_memory(host: HostFiles) -> Value:
    """Return the host's memory, swap and huge page figures from ``/proc/meminfo``."""
    fields = parse_meminfo(host.read("/proc/meminfo"))
    if not fields.get("MemTotal"):
        raise FactUnknownError("/proc/meminfo has no MemTotal")
    return {
        "total_bytes": fields["MemTotal"],
        "available_bytes": fields.get("MemAvailable"),
        "swap_total_bytes": fields.get("SwapTotal"),
        "swap_free_bytes": fields.get("SwapFree"),
        "huge_page_bytes": fields.get("Hugepagesize"),
        "huge_pages_total": fields.get("HugePages_Total"),
        "huge_pages_free": fields.get("HugePages_Free"),
    }


NUMA_NODES_DIR = "/sys/devices/system/node"


def probe_numa(host: HostFiles) -> Value:
    """Return the host's NUMA nodes with their CPUs and memory."""
    nodes = []
    for name in host.list(NUMA_NODES_DIR):
        if not name.startswith("node") or not name[4:].isdigit():
            continue
        cpus = host.read_optional(f"{NUMA_NODES_DIR}/{name}/cpulist")
        meminfo = host.read_optional(f"{NUMA_NODES_DIR}/{name}/meminfo")
        nodes.append(
            {
                "node": int(name[4:]),
                "cpus": sorted(parse_cpu_list(cpus)) if cpus else [],
                "memory_bytes": _parse_numa_node_memory(meminfo) if meminfo else None,
            }
        )
    return {"nodes": sorted(nodes, key=lambda node: node["node"])}


def _parse_numa_node_memory(text: str) -> int | None:
    # "Node 0 MemTotal:  16384 kB": the /proc/meminfo format with a two-word prefix.
    lines = (" ".join(line.split()[2:]) for line in text.splitlines())
    return parse_meminfo("\n".join(lines)).get("MemTotal")
