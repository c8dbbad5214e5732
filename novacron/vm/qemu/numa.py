"""Which NUMA node of its host a VM prefers, and when its vCPUs keep to that node. Pure.

The preference is a policy on each memory backend, and not the cgroup's ``cpuset.mems``. That would
kill a guest that outgrows the node, and miss the pages that a migration writes from outside QEMU.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from novacron.record import Record
from novacron.units import MIB

CROWDED: Final = 0.8
"""The share of a node's CPU time from which the VMs that are confined to it wait for each other."""
CALM: Final = 0.6
"""The share down to which VMs are released, and up to which they return."""
MIN_SPILL_BYTES: Final = 128 * MIB  # QEMU's own memory follows no policy.

_PREFERENCE: Final = re.compile(
    r"\0-object\0memory-backend-[^\0]*,host-nodes=(\d{1,4}),policy=preferred"
)


class NumaNode(Record):
    id: int
    cpus: frozenset[int]
    memory_bytes: int
    available_bytes: int  # free, or in caches


class Size(Record):
    cpus: int
    memory_bytes: int


class Choice(Record):
    node: int | None
    why_none: str = ""


class Load(Record):
    """A running VM that prefers a node."""

    cpus: int
    used_cpus: float
    is_confined: bool


def fits(size: Size, node: NumaNode) -> bool:
    return size.cpus <= len(node.cpus) and size.memory_bytes <= node.memory_bytes


def choose(
    size: Size,
    nodes: Sequence[NumaNode],
    residents: Sequence[tuple[int, Size]],
    device_nodes: Collection[int] = (),
) -> Choice:
    """Return the emptiest node that has room for a VM, beside the *residents* of each.

    With *device_nodes*, those of its PCI devices, no other will do.
    """
    if not (large := [node for node in nodes if fits(size, node)]):
        return Choice(None, "the VM is larger than any node")
    if not (near := [node for node in large if not device_nodes or node.id in device_nodes]):
        return Choice(None, "the VM does not fit into the node of its PCI devices")
    # With most of its memory elsewhere, the VM is better off wherever the kernel puts it.
    if not (roomy := [node for node in near if size.memory_bytes <= node.available_bytes]):
        return Choice(None, "no node had enough free memory when the VM started on this host")

    def fill(node: NumaNode) -> tuple[bool, float]:
        # By their sizes, because a guest that has just started uses nothing yet.
        sizes = [size, *(one for id, one in residents if id == node.id)]
        memory = sum(one.memory_bytes for one in sizes) / node.memory_bytes
        return memory > 1, memory + sum(one.cpus for one in sizes) / len(node.cpus)

    return Choice(min(roomy, key=fill).id)


def confine(node_cpus: int, loads: Sequence[Load]) -> list[bool]:
    """Return for each VM of a node whether its vCPUs are to keep to the node's CPUs.

    The busiest leave a crowded node, so that none waits while another node idles, and so that CPU
    shares count across the whole host.
    """
    kept = {index for index, load in enumerate(loads) if load.is_confined}

    def is_within(indexes: Collection[int], share: float) -> bool:
        has_cpu_for_each = sum(loads[index].cpus for index in indexes) <= node_cpus
        used_cpus = sum(loads[index].used_cpus for index in indexes)
        return has_cpu_for_each or used_cpus < share * node_cpus

    by_use = sorted(range(len(loads)), key=lambda index: loads[index].used_cpus)
    if is_within(kept, CROWDED):
        for index in by_use:
            if is_within(kept | {index}, CALM):
                kept.add(index)
    else:
        while not is_within(kept, CALM):
            kept.discard(by_use.pop())
    return [index in kept for index in range(len(loads))]


def describe_spill(node: int, bytes_by_node: Mapping[int, int]) -> str:
    """Say how much of a VM's memory is not on its *node*, unless that is little."""
    total_bytes = sum(bytes_by_node.values())
    spilled_bytes = total_bytes - bytes_by_node.get(node, 0)
    if spilled_bytes < max(MIN_SPILL_BYTES, total_bytes / 20):
        return ""
    return f"{100 * spilled_bytes // total_bytes} % of its memory is on other nodes, as this one was full"


def backend_options(node: int | None) -> str:
    """Return what a memory backend on the command line needs to prefer *node*."""
    return "" if node is None else f",host-nodes={node},policy=preferred"


def backend_arguments(node: int | None) -> dict[str, Any]:
    """Like :func:`backend_options`, for ``object-add``."""
    return {} if node is None else {"host-nodes": [node], "policy": "preferred"}


def node_of_command_line(line: str) -> int | None:
    """Return the node that the boot memory of a QEMU prefers; NUL separates its arguments."""
    return int(found[1]) if (found := _PREFERENCE.search(line)) else None


def format_cpus(cpus: Iterable[int]) -> str:
    return ",".join(map(str, sorted(cpus)))
