"""The CPU model and machine type with which a VM can migrate to every node. Pure.

A host is None if nothing is known of it. Such a host, and one whose node is of an earlier release, gets
the most careful guess.
"""

from __future__ import annotations

from collections.abc import Iterable

from novacron.orchestration.hosts.status import HostStatus
from novacron.placement.processors import AUTO, LEVELS, MITIGATIONS, expand_model
from novacron.vm.qemu.installation import Qemu
from novacron.vm.qemu.machine_types import BASELINE, common_machine_type


def common_model(hosts: Iterable[HostStatus | None], wanted: str | None = None) -> str:
    """The CPU model *wanted* as QEMU takes it; None or ``auto``: the best that all *hosts* have."""
    offered = [_certain_features(host) for host in hosts if host is None or host.has_qemu]
    return expand_model(wanted or AUTO, offered or [frozenset()])


def common_type(qemu: Qemu, others: Iterable[HostStatus | None]) -> str:
    """The newest machine type of this host's *qemu* that the *others* have too."""
    return common_machine_type(
        qemu,
        (
            (host and host.machine_types) or (BASELINE,)
            for host in others
            if host is None or host.has_qemu
        ),
    )


def possible_features(host: HostStatus) -> frozenset[str]:
    """The CPU features for which *host* is not ruled out as the place of a VM."""
    # Operators write a flag as the kernel does or as QEMU does: sha_ni, sha-ni.
    flags = {*host.cpu_features, *(flag.replace("_", "-") for flag in host.cpu_features)}
    if host.accelerator != "kvm":
        # An emulated CPU has what QEMU can do, whatever the host's.
        return frozenset((*flags, *LEVELS[0], *MITIGATIONS))
    if host.kvm_features:
        return frozenset(host.kvm_features).union(flags.difference(LEVELS[0], MITIGATIONS))
    # The check before a migration has the last word.
    return frozenset((*flags, *MITIGATIONS))


def _certain_features(host: HostStatus | None) -> frozenset[str]:
    if host is None or host.accelerator != "kvm":
        # What an emulated CPU has depends on the release of QEMU.
        return frozenset()
    # The kernel's flags tell the level, but not which mitigations KVM passes on.
    return frozenset(host.kvm_features or set(host.cpu_features).intersection(LEVELS[0]))
