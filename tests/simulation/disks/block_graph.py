"""The block nodes of one QEMU process: who uses each, and which may be written."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from tests.simulation.disks.jobs import Remote
from tests.simulation.disks.layers import BLOCK_BYTES, BlockError
from tests.simulation.disks.nodes import Node, Program

_COUNTERS = [
    f"{prefix}{kind}_{unit}"
    for kind in ("rd", "wr", "flush", "unmap")
    for prefix, unit in (("", "bytes"), ("", "operations"), ("failed_", "operations"))
]


@dataclass
class Device:
    id: str
    node: Node
    status: str = "ok"
    counters: Counter = field(default_factory=Counter)

    @property
    def path(self):
        return f"/machine/peripheral/{self.id}/virtio-backend"


class BlockGraph(Program):
    def __init__(self, storage, host, name, directory):
        super().__init__(storage, host, name, directory)
        self.devices, self.jobs, self.exports = {}, {}, {}
        self.named = set()
        """The nodes that stay until ``blockdev-del``."""
        self.others = {}
        """By name, the options of filters and bare files, and the nodes on other hosts."""

    def running_jobs(self):
        return [job for job in self.jobs.values() if job.status != "concluded"]

    def _used(self):
        """Return the nodes that something other than an overlay holds."""
        jobs = [node for job in self.running_jobs() for node in (job.source, job.target)]
        return [one.node for one in (*self.devices.values(), *self.exports.values())] + jobs

    def is_in_use(self, node):
        return node in self._used() or any(one.backing is node for one in self.nodes.values())

    def require_idle(self, node):
        for job in self.running_jobs():
            if node in (job.source, job.target):
                text = f"Node '{node.name}' is busy: block device is in use by block job: "
                raise BlockError(text + job.TYPE)

    def replace(self, old, new):
        for device in self.devices.values():
            device.node = new if device.node is old else device.node
        for node in self.nodes.values():
            if node.backing is old and node is not new:
                node.backing = new

    def settle(self):
        """Close the nodes that nothing holds, and give the others the locks that they need."""
        roots = [*(node for node in self.nodes.values() if node.name in self.named), *self._used()]
        kept = {one.name for root in roots if isinstance(root, Node) for one in root.chain()}
        for name in [name for name in self.nodes if name not in kept]:
            self.nodes.pop(name).close(is_clean=True)
        written = [
            *(device.node for device in self.devices.values()),
            *(job.target for job in self.running_jobs()),
        ]
        backing = [node.backing for node in self.nodes.values()]
        for node in self.nodes.values():
            if node.is_active and node.file.mount.is_reachable:
                node.set_writable(
                    not node.is_read_only and (node in written or node not in backing)
                )

    def blockstats(self, *, of_nodes):
        def describe(node):
            found = {"node-name": node.name, "parent": {"node-name": node.file_name}}
            return found | ({"backing": describe(node.backing)} if node.backing else {})

        if of_nodes:
            leaves = [*(node.file_name for node in self.nodes.values()), *self.others]
            return [*map(describe, self.nodes.values()), *({"node-name": one} for one in leaves)]
        return [
            describe(one.node)
            | {"qdev": one.path, "stats": {name: one.counters[name] for name in _COUNTERS}}
            for one in self.devices.values()
        ]

    def named_nodes(self):
        found = []
        for node in self.nodes.values():
            common = {
                "file": node.file.path,
                "ro": not node.file.is_writable,
                "cache": {"direct": node.is_direct, "no-flush": False},
                "detect_zeroes": "unmap",
                "image": {"virtual-size": node.size_bytes, "cluster-size": BLOCK_BYTES},
            }
            own = {"node-name": node.name, "drv": node.file.format}
            own["dirty-bitmaps"] = [_describe_bitmap(*one) for one in node.bitmaps.items()]
            own |= {"backing_file": node.backing.file.path} if node.backing else {}
            found += [common | own, common | {"node-name": node.file_name, "drv": "file"}]
        return found

    def target(self, name):
        return self.others[name] if isinstance(self.others.get(name), Remote) else self.node(name)


def _describe_bitmap(name, bitmap):
    return {
        "name": name,
        "recording": bitmap.is_recording and not bitmap.is_inconsistent,
        "persistent": bitmap.is_persistent,
        "count": len(bitmap.blocks) * BLOCK_BYTES,
    }
