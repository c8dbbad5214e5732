"""The status of a host, which other nodes use to place and find machines."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import Any

from novacron.component import JsonObject
from novacron.record import Record
from novacron.vm.versions import FIRST_SPEC_VERSION


class PoolSpace(Record):
    name: str
    shared: bool
    """Whether all nodes mount it."""
    size_bytes: int
    free_bytes: int


class HeldImage(Record):
    """An image that other nodes may fetch."""

    id: str
    """On that node alone."""
    name: str
    kind: str
    sha256: str
    """The same wherever the image is."""
    file_bytes: int


class HostStatus(Record):
    """One host. What a node of another release leaves out is as the defaults say."""

    id: str
    """The id of its node."""
    name: str
    version: str
    """The release that runs there."""
    cordoned: bool = False
    reason: str = ""
    until: float | None = None
    """When the cordon ends by itself, in seconds since the epoch."""
    memory_bytes: int = 0
    memory_limit_bytes: int = 0
    """The limit for all running machines together."""
    memory_committed_bytes: int = 0
    cpus: int = 0
    cpus_limit: int = 0
    cpus_committed: int = 0
    pools: Sequence[PoolSpace] = ()
    architecture: str = ""
    cpu_model: str = ""
    cpu_features: Sequence[str] = ()
    """As the kernel names them."""
    accelerator: str = ""
    """kvm or tcg; empty until a machine was started there."""
    network_bps: int = 0
    """The speed of its fastest link; 0: unknown, as on most hosts that are machines themselves."""
    labels: Mapping[str, str] = {}
    mode: str = ""
    """The network mode of the node."""
    images: Sequence[HeldImage] = ()
    sees: Mapping[str, float | None] = {}
    """Ids of the nodes that it has a session with, and the seconds there and back; None: not measured."""
    kvm_features: Sequence[str] = ()
    """The CPU features that KVM can give a guest, as QEMU names them; empty: not known."""
    machine_types: Sequence[str] = ()
    """Those of its QEMU; empty: not known."""
    has_qemu: bool = True
    """False: it runs no VMs, and does not limit their hardware."""
    spec_version: int = FIRST_SPEC_VERSION
    """The newest VM spec that it can hold."""
    reserves_names: bool = False
    """Whether its VMs are in the collection ``vm-names``."""

    def to_wire(self) -> JsonObject:
        return self._asdict() | {
            "pools": [pool._asdict() for pool in self.pools],
            "images": [image._asdict() for image in self.images],
        }


def read_host(told: Mapping[str, Any]) -> HostStatus:
    """Raises TypeError, ValueError, KeyError: it means nothing here."""
    pools = [PoolSpace._read(pool) for pool in told["pools"]]
    images = [HeldImage._read(image) for image in told.get("images", ())]
    host = HostStatus._read({**told, "pools": pools, "images": images})
    for field, default in HostStatus._defaults.items():
        wanted = (list, tuple) if isinstance(default, tuple) else type(default)
        if default is not None and not isinstance(getattr(host, field), wanted):
            raise ValueError(f"{field} is no {type(default).__name__}")
    return host


class Processor(Record):
    architecture: str
    model: str
    features: Sequence[str]


def processor(cpuinfo: str) -> Processor:
    """The first processor in ``/proc/cpuinfo``: a host has one kind."""
    found: dict[str, str] = {}
    for line in cpuinfo.splitlines():
        name, colon, value = line.partition(":")
        if colon:
            found.setdefault(name.strip().lower(), value.strip())
    features = found.get("flags") or found.get("features") or ""
    return Processor(os.uname().machine, found.get("model name", ""), sorted(features.split()))
