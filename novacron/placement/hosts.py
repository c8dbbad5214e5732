"""The inputs of a placement: hosts, and machines that need one."""

from __future__ import annotations

from collections.abc import Mapping, Set
from math import inf

from novacron.record import Record

CPUS = "cpus"
MEMORY = "memory_bytes"
NETWORK = "network_bps"


def disk(pool: str) -> str:
    """The amount that a host has free in its *pool*."""
    return f"disk:{pool}"


class Host(Record):
    """A node as it is before the decision."""

    id: str
    name: str
    cpus: float
    """Processors that it has."""
    memory_bytes: float
    """Memory that machines can have there without any being promised twice."""
    free: Mapping[str, float]
    """The resources that are still available, without the reserve: processors, memory, network, and space in
    each pool. What is not named here it does not have."""
    used_cpus: float = 0.0
    """Promised, or busy where that is more."""
    used_memory: float = 0.0
    barred: str = ""
    """Why it takes no machines; empty: it does."""
    features: Set[str] = frozenset()
    """The features of its processors."""
    labels: Mapping[str, str] = {}
    data: Set[str] = frozenset()
    """Keys of what is at hand there, see :attr:`Need.data`."""
    machines: Mapping[str, Set[str]] = {}
    """Name of each machine there, to the names that it keeps away from."""
    links: Mapping[str, float] = {}
    """Id of another host to the seconds there and back."""
    link_bps: float = inf
    """The speed of its network."""
    spec_version: int = 1
    """The newest VM spec that its node can hold."""


class Demands(Record):
    """Properties that a host must have, whatever runs there. Equal ones are judged once for all hosts."""

    on: str = ""
    """Id or name of the only host that will do."""
    features: frozenset[str] = frozenset()
    labels: frozenset[tuple[str, str]] = frozenset()
    spec_version: int = 1


ANYWHERE = Demands()


class Need(Record):
    """A machine that needs a host."""

    name: str
    amounts: Mapping[str, float]
    """Amounts of the resources in :attr:`Host.free`: processors and memory at least."""
    demands: Demands = ANYWHERE
    near: Set[str] = frozenset()
    """Names of machines that it works with."""
    away: Set[str] = frozenset()
    """Names of machines that are not to fail together with it."""
    apart: bool = True
    """Whether it matters now which machines keep away from each other."""
    data: Mapping[str, int] = {}
    """Key of each image and disk that it needs, to the bytes that a host without it has to fetch."""
    life: tuple[int, float] | None = None
    """Its kind (see :mod:`novacron.placement.lifetimes`) and its age in seconds; None: these do not count."""
