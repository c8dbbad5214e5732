"""Explains why a host cannot run a VM."""

from __future__ import annotations

from collections.abc import Mapping

from novacron.parsing.text import format_size
from novacron.placement.hosts import CPUS, MEMORY, NETWORK, PCI, Demands, Host


def why_unfit(host: Host, demands: Demands) -> str:
    """Return why *host* violates a VM's constraints, or an empty string."""
    if demands.on and demands.on not in (host.id, host.name):
        return "the VM is tied to another node"
    if host.barred:
        return host.barred
    if host.spec_version < demands.spec_version:
        return "the node's release is too old for the VM's settings"
    if missing := demands.packages - host.packages:
        return f"the host lacks the package {', '.join(sorted(missing))}"
    if missing := demands.networks - host.networks:
        return f"the node lacks network {', '.join(sorted(missing))}"
    if missing := demands.features - host.features:
        return f"the host CPU lacks {', '.join(sorted(missing))}"
    for name, value in sorted(demands.labels):
        if host.labels.get(name) != value:
            return f"label {name} is {host.labels.get(name) or 'not set'}, not {value}"
    return ""


def find_shortage(free: Mapping[str, float], amounts: Mapping[str, float]) -> str:
    """Describe the first resource in *amounts* that exceeds *free*, or return an empty string."""
    for name, amount in amounts.items():
        left = free.get(name, -1.0)
        if left < amount:
            return _describe_resource_shortage(name, amount, left)
    return ""


def _describe_resource_shortage(name: str, amount: float, left: float) -> str:
    if name == CPUS:
        return f"not enough vCPUs: {amount:g} needed, {max(left, 0):g} free"
    if name == MEMORY:
        return f"not enough memory: {format_size(int(amount))} needed, {format_size(max(int(left), 0))} free"
    if name == NETWORK:
        return (
            f"not enough bandwidth: {amount / 1e6:.4g} Mbit/s needed, {max(left, 0) / 1e6:.4g} free"
        )
    if name.startswith(PCI):
        device = name.removeprefix(PCI)
        if left < 0:
            return f"the node has no PCI device named {device}"
        return f"not enough PCI devices named {device}: {amount:g} needed, {left:g} free and usable"
    pool = name.partition(":")[2]
    if left < 0:
        return f"the node has no pool {pool}"
    return (
        f"pool {pool} is too full: {format_size(int(amount))} needed, {format_size(int(left))} free"
    )
