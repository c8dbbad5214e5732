"""Why a host will not do, in words."""

from __future__ import annotations

from collections.abc import Mapping

from novacron.placement.hosts import CPUS, MEMORY, NETWORK, Demands, Host
from novacron.text import readable


def unfit(host: Host, demands: Demands) -> str:
    """Why *host* will not do, whatever runs there; empty: it will."""
    if demands.on and demands.on not in (host.id, host.name):
        return "it is to be on another node"
    if host.barred:
        return host.barred
    if host.spec_version < demands.spec_version:
        return "its release is too old for the VM's settings"
    if missing := demands.features - host.features:
        return f"its processors lack {', '.join(sorted(missing))}"
    for name, value in sorted(demands.labels):
        if host.labels.get(name) != value:
            return f"its label {name} is {host.labels.get(name) or 'not set'}, not {value}"
    return ""


def lacking(free: Mapping[str, float], amounts: Mapping[str, float]) -> str:
    """The resource of *amounts* that exceeds *free*; empty: all is."""
    for name, amount in amounts.items():
        left = free.get(name, -1.0)
        if left < amount:
            return _short(name, amount, left)
    return ""


def _short(name: str, amount: float, left: float) -> str:
    if name == CPUS:
        return f"{amount:g} processors are wanted, and {max(left, 0):g} are left"
    if name == MEMORY:
        return f"{readable(int(amount))} of memory are wanted, and {readable(max(int(left), 0))} are left"
    if name == NETWORK:
        return f"{amount / 1e6:.4g} Mbit/s are wanted, and {max(left, 0) / 1e6:.4g} are left"
    pool = name.partition(":")[2]
    if left < 0:
        return f"it has no pool {pool}"
    return (
        f"{readable(int(amount))} are wanted in the pool {pool}, and {readable(int(left))} are left"
    )
