"""Names the settings that would close a gap between a guest and its host. Pure.

A setting is named only if the test has seen that the guest, or its host, lacks it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from novacron.orchestration.checks.selftest import speed_ratios
from novacron.record import Record

MAX_STOLEN_SHARE: Final = 0.05
UNKNOWN: Final = "no setting is known to close this gap; repeat the test while the host is idle, and share the result with --report"


class Circumstances(Record):
    """Of one measurement. The defaults are those of a guest that lacks nothing."""

    emulating_hosts: Sequence[str] = ()
    is_nested: bool = False
    """Whether the host is itself a VM."""
    stolen_share: float = 0.0
    """Of the time in which the guest wanted to run, how much its host gave to others."""
    lacks_sha_ni: bool = False
    """Only if the host has it."""
    has_huge_pages: bool = True
    numa_why: str = ""
    """Why the guest does not keep to one NUMA node, if its host has several."""
    is_cached: bool = False
    """Whether the disk goes through the host's page cache."""
    is_user_network: bool = False
    hosts_without_vhost: Sequence[str] = ()
    is_encrypted: bool = False
    bridge: str = ""
    """That of a lan between two hosts, whose uplink may not be the link that the hosts have used."""


class Cause(Record):
    code: str
    remedy: str


def explain(subject: speed_ratios.Subject, seen: Circumstances) -> Cause:
    """Return the code of the likeliest cause of a gap, and the remedies for all."""
    causes = [*_find_causes(subject, seen)] or [Cause("speed.unexplained", UNKNOWN)]
    return Cause(causes[0].code, "; ".join(one.remedy for one in causes))


def _find_causes(subject: speed_ratios.Subject, seen: Circumstances) -> Iterator[Cause]:
    if seen.emulating_hosts:
        hosts = " and ".join(seen.emulating_hosts)
        yield Cause(
            "speed.emulated", f"use KVM on {hosts} (vm.accelerator), as guests are emulated"
        )
    elif subject == speed_ratios.HASHING and seen.lacks_sha_ni:
        yield Cause(
            "speed.cpu_model",
            "the default CPU model lacks the host's sha_ni: give a VM `--cpu-model host`, which migrates only between equal hosts; or see with `novacron cluster cpu` what keeps it from the default, and then renew VMs with `--cpu-model auto`",
        )
    if seen.stolen_share > MAX_STOLEN_SHARE:
        yield Cause(
            "speed.busy_host",
            f"the guest waited for a CPU for {100 * seen.stolen_share:.0f} % of its time: give important VMs more `--cpu-shares`, or run `novacron cluster rebalance`",
        )
    if subject == speed_ratios.MEMORY and not seen.has_huge_pages:
        yield Cause(
            "speed.huge_pages",
            "the host has no transparent huge pages: boot it with `transparent_hugepage=madvise`",
        )
    if subject == speed_ratios.MEMORY and seen.numa_why:
        yield Cause(
            "speed.numa",
            f"`--numa auto` has not kept the guest on one NUMA node ({seen.numa_why}): free memory and CPUs of the host, and restart or migrate its VMs",
        )
    if subject in (speed_ratios.RANDOM_IO, speed_ratios.SEQUENTIAL_IO) and seen.is_cached:
        yield Cause("speed.disk_cache", "bypass the host's page cache with `--disk-cache direct`")
    if subject.check == speed_ratios.NETWORK.check:
        yield from _find_network_causes(seen)
    if seen.is_nested and not seen.emulating_hosts:
        yield Cause("speed.nested", "the host is itself a VM: run NovaCron on hardware")


def _find_network_causes(seen: Circumstances) -> Iterator[Cause]:
    if seen.is_user_network:
        yield Cause(
            "speed.user_network",
            "the user network runs inside QEMU: put VMs on a guest network, with `novacron network create` and `--network`",
        )
    if seen.hosts_without_vhost:
        hosts = " and ".join(seen.hosts_without_vhost)
        yield Cause("speed.vhost_net", f"load the kernel module vhost_net on {hosts}")
    if seen.is_encrypted:
        yield Cause(
            "speed.encrypted",
            "the network is encrypted: on trusted links, create it with `--encryption off`, or as a lan with `--bridge`",
        )
    if seen.bridge:
        yield Cause(
            "speed.uplink",
            f"check that the uplink of {seen.bridge} is as fast as the link between the hosts' own addresses",
        )
