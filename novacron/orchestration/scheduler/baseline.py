"""The CPU model and machine type with which a VM can migrate to every node.

An unknown host is None. It gets the most conservative guess, as does one of an older release.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache

from novacron.orchestration.nodes.status import HostStatus
from novacron.placement.default_cpu import BOOTS_WITHOUT, describe_flags, fitted, flags_lost
from novacron.placement.processors import LEVELS, MITIGATIONS
from novacron.vm.qemu.cpu_flags import FLAGS, offered_by
from novacron.vm.qemu.installation import Qemu
from novacron.vm.qemu.machine_types import BASELINE, common_machine_type
from novacron.vm.spec import Hardware


def shared_features(hosts: Iterable[HostStatus | None]) -> frozenset[str]:
    """Return the CPU features that each of *hosts* is sure to give a VM."""
    offered = {guaranteed_features(host) for host in hosts if host is None or host.has_qemu}
    return frozenset.intersection(*offered) if offered else frozenset()


def common_type(qemu: Qemu, others: Iterable[HostStatus | None]) -> str:
    """Return the newest machine type that this host's QEMU and all *others* support."""
    return common_machine_type(
        qemu,
        (
            (host and host.machine_types) or (BASELINE,)
            for host in others
            if host is None or host.has_qemu
        ),
    )


def possible_features(host: HostStatus) -> frozenset[str]:
    """Return the CPU features that *host* may be able to give a VM."""
    is_kvm = host.accelerator == "kvm"
    return _possible_features(tuple(host.cpu_features), tuple(host.kvm_features), is_kvm=is_kvm)


@lru_cache(maxsize=64)  # Every create asks for every host, and few hosts differ.
def _possible_features(
    cpu_features: tuple[str, ...], kvm_features: tuple[str, ...], *, is_kvm: bool
) -> frozenset[str]:
    # Operators write a flag in the kernel's spelling or in QEMU's: sha_ni, sha-ni.
    flags = {*cpu_features, *(flag.replace("_", "-") for flag in cpu_features)}
    if not is_kvm:
        # An emulated CPU has whatever QEMU implements, regardless of the host's.
        return frozenset((*flags, *LEVELS[0], *MITIGATIONS))
    if kvm_features:
        return frozenset(kvm_features).union(flags.difference(LEVELS[0], MITIGATIONS, FLAGS))
    # The migration's preflight check makes the final decision.
    return frozenset((*flags, *MITIGATIONS, *FLAGS))


def guaranteed_features(host: HostStatus | None) -> frozenset[str]:
    """Return the CPU features that *host* is sure to give a VM."""
    if host is None or host.accelerator != "kvm":
        # The features of an emulated CPU depend on the QEMU version.
        return frozenset()
    if host.kvm_features:
        return _offered_by(host.cpu_vendor, tuple(host.kvm_features))
    # The kernel's flags tell the level, but not which others KVM passes on.
    return frozenset(host.cpu_features).intersection(LEVELS[0])


_offered_by = lru_cache(maxsize=64)(offered_by)


def flags_lacking(host: HostStatus, hardware: Hardware) -> frozenset[str]:
    """Return the flags of the default CPU that *hardware* would boot without on *host*."""
    if not hardware.cpu_flags or not host.is_probed:
        return frozenset()
    return flags_lost(hardware, fitted(hardware, guaranteed_features(host)))


def describe_lack(host: HostStatus | None, hardware: Hardware) -> list[str]:
    """Return the drawback that :func:`flags_lacking` finds, if any."""
    lacking = flags_lacking(host, hardware) if host else None
    return [f"{BOOTS_WITHOUT} {describe_flags(lacking)}"] if lacking else []
