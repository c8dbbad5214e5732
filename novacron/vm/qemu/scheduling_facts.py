"""Reads the host's NUMA nodes, and how the kernel schedules a process."""

from __future__ import annotations

import re
from collections import Counter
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
    if (group := _own_group(pid)) is None:
        return Scheduling(cpus, nodes)
    has_cpuset = "cpuset" in _read(group.parent / "cgroup.controllers").split()
    return Scheduling(cpus, nodes, int(_read(group / "cpu.weight") or 0), has_cpuset)


def memory_by_node(pid: int) -> dict[int, int]:
    # Not from numa_maps, for which the kernel walks all page tables of the guest.
    found: Counter[int] = Counter()
    if group := _own_group(pid):
        for line in _read(group / "memory.numa_stat").splitlines():
            if line.startswith(("anon ", "shmem ")):
                found.update({int(id): int(size) for id, size in re.findall(r"N(\d+)=(\d+)", line)})
    return found


def _own_group(pid: int) -> Path | None:
    found = _OWN_GROUP.search(_read(PROC / str(pid) / "cgroup"))
    groups = [mount / found[1] for mount in CGROUP_MOUNTS] if found else []
    return next((one for one in groups if _read(one.parent / "cgroup.controllers")), None)


def _read(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
