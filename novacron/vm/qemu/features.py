"""The CPU that a guest sees, read from QEMU, and whether another host can give it the same."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from novacron.component import JsonObject
from novacron.record import Record
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.guest import Guest

MAX_FEATURES_PER_MESSAGE = 12

Feature = tuple[str, int, int]
"""Register, leaf and bit of CPUID."""


class GuestCpu(Record):
    """A CPU model as one QEMU on one host presents it."""

    vendor: str
    """Under KVM that of the host, whatever the model."""
    features: frozenset[str]  # by QEMU's names
    unavailable: frozenset[str] = frozenset()
    """The model's features that the host lacks; QEMU omits them with a warning."""
    filtered: frozenset[Feature] = frozenset()
    """The same as bits of CPUID, which is all that nodes of earlier releases compare."""

    def to_wire(self) -> JsonObject:
        """Return the CPU's vendor and features as JSON for a peer."""
        return {"vendor": self.vendor, "features": sorted(self.features)}


def cpu_queries(model: str, path: str) -> list[tuple[str, JsonObject]]:
    """Return the QMP queries for :func:`parse_cpu_query_results`, given the CPU *model* and a vCPU's *path*."""
    # QEMU applies the flags of its -cpu to every CPU of that model, so the name alone is expanded. A static
    # expansion names the features of MSRs too, and unlike CPUID does not depend on the number of vCPUs.
    expansion = {"type": "static", "model": {"name": model.partition(",")[0] or CPU_MODEL}}
    properties = ("vendor", "unavailable-features", "filtered-features")
    return [
        ("query-cpu-model-expansion", expansion),
        *(("qom-get", {"path": path, "property": name}) for name in properties),
    ]


def parse_cpu_query_results(results: Sequence[Any]) -> GuestCpu:
    expansion, vendor, unavailable, filtered = results
    # An expansion lists what the model asks for, whether or not the host has it.
    requested = frozenset(
        name for name, value in expansion["model"]["props"].items() if value is True
    )
    return GuestCpu(
        vendor,
        requested.difference(unavailable),
        frozenset(unavailable),
        _parse_cpuid_feature_bits(filtered),
    )


async def query_guest_cpu(guest: Guest, model: str) -> GuestCpu:
    """Query the CPU of a running VM that was started with *model*. Raises VmError."""
    path = (await guest.execute("query-cpus-fast"))[0]["qom-path"]
    return parse_cpu_query_results(
        [await guest.execute(*query) for query in cpu_queries(model, path)]
    )


def _parse_cpuid_feature_bits(leaves: Iterable[Mapping[str, Any]]) -> frozenset[Feature]:
    return frozenset(
        (leaf["cpuid-register"], leaf["cpuid-input-eax"], bit)
        for leaf in leaves
        for bit in range(32)
        if leaf["features"] >> bit & 1
    )


def check_cpu_compatible(name: str, source: GuestCpu, destination: GuestCpu) -> None:
    """Raise VmUnavailableError if VM *name* cannot live-migrate between these CPUs."""
    if source.vendor != destination.vendor:
        raise VmUnavailableError(
            f"{name} cannot migrate live between CPUs of different vendors",
            why=f"the guest runs on {source.vendor}, and the destination has {destination.vendor}",
            remedy="migrate it with --offline",
        )
    _raise_if_cpu_features_missing(name, sorted(source.features - destination.features))


def check_features(name: str, lacking: Iterable[Feature]) -> None:
    """Raise VmUnavailableError if the destination is *lacking* any CPUID bits."""
    _raise_if_cpu_features_missing(
        name, [f"CPUID {leaf:#x} {register} bit {bit}" for register, leaf, bit in sorted(lacking)]
    )


def _raise_if_cpu_features_missing(name: str, missing: Sequence[str]) -> None:
    if missing:
        more = len(missing) - MAX_FEATURES_PER_MESSAGE
        raise VmUnavailableError(
            f"the destination's CPU lacks features that {name} may use",
            why=", ".join(missing[:MAX_FEATURES_PER_MESSAGE])
            + (f" and {more} more" if more > 0 else ""),
            remedy=f"migrate it with --offline, or run `novacron vm edit {name} --cpu-model auto` "
            "and restart it",
        )
