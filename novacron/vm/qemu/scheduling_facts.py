"""Reads the host's NUMA nodes, and how the kernel schedules a process."""

from __future__ import annotations

import re
from pathlib import Path

from novacron.environment.probes.hardware import NUMA_NODES_DIR, parse_cpu_list
from novacron.units import KIB
from novacron.vm.qemu.numa import NumaNode
from novacron.vm.qemu.processes import Scheduling

NODES = Path(NUMA_NODES_DIR)
PROC = Path("/proc")
CGROUP_MOUNTS = (Path("/sys/fs/cgroup/unified"), Path("/sys/fs/cgroup"))
_OWN_GROUP = re.compile(r"^0::/((?:.*/)?(?:launcher|machine-[\w-]+))$", re.MULTILINE)
"""The cgroups that ``native/launcher/groups.c`` makes. Any other is shared with other processes."""
_AVAILABLE = ("MemFree", "Active(file)", "Inactive(file)", "SReclaimable")


def numa_nodes() -> list[NumaNode]:
    nodes = []
    for directory in NODES.glob("node[0-9]*"):
        kib = dict(re.findall(r"(\S+): +(\d+) kB", _read(directory / "meminfo")))
        nodes.append(
            NumaNode(
                int(directory.name.removeprefix("node")),
                frozenset(parse_cpu_list(_read(directory / "cpulist"))),
                int(kib.get("MemTotal", 0)) * KIB,
                sum(int(kib.get(name, 0)) for name in _AVAILABLE) * KIB,
            )
        )
    return sorted(nodes, key=lambda node: node.id)


def scheduling(pid: int) -> Scheduling:
    status = _read(PROC / str(pid) / "status")
    lists = dict(re.findall(r"^(Cpus|Mems)_allowed_list:\s*(\S+)", status, re.MULTILINE))
    cpus, nodes = (frozenset(parse_cpu_list(lists.get(name, ""))) for name in ("Cpus", "Mems"))
    if found := _OWN_GROUP.search(_read(PROC / str(pid) / "cgroup")):
        for group in (mount / found[1] for mount in CGROUP_MOUNTS):
            if controllers := _read(group.parent / "cgroup.controllers").split():
                weight = _read(group / "cpu.weight")
                return Scheduling(cpus, nodes, int(weight or 0), "cpuset" in controllers)
    return Scheduling(cpus, nodes)


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
