"""The default CPU: what all hosts share, and what is left of it on a lesser host. Pure.

Its level and mitigations are in the CPU model, whose text every release and client understands. The
other flags would not fit there, and are stored beside it. Only the default CPU has any.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from functools import lru_cache
from typing import TYPE_CHECKING, Final, TypeVar

from novacron.placement.processors import AUTO, LEVELS, MITIGATIONS, NAMED_LEVELS, features
from novacron.record import Record
from novacron.vm.qemu.cpu_flags import FLAGS, INTEL, usable_flags

if TYPE_CHECKING:
    from novacron.vm.spec import Hardware

H = TypeVar("H", bound="Hardware")

MAX_NAMED_FLAGS: Final = 8
BOOTS_WITHOUT: Final = "it boots without"
IN_MODEL: Final = frozenset((*LEVELS[0], *MITIGATIONS))
"""The flags that the nodes write into the CPU model."""

_WITH_V2 = ("rdtscp",)
_WITH_V3 = (*_WITH_V2, "pdpe1gb", "rdrand", "fsgsbase", "smep")
_WITH_V4 = (
    *(*_WITH_V3, "rdseed", "adx", "smap", "erms", "invpcid", "clflushopt", "clwb"),
    *("3dnowprefetch", "xsavec", "xgetbv1", "pcid"),
)
FLAGS_OF_LEVELS: Final = {
    name: frozenset((*NAMED_LEVELS[name], *more))
    for name, more in (("x86-64-v2", _WITH_V2), ("x86-64-v3", _WITH_V3), ("x86-64-v4", _WITH_V4))
}
"""What even the first Xeons and EPYCs of each level have."""


class NewCpu(Record):
    """The fields of :class:`Hardware` that the cluster chooses together."""

    cpu_model: str
    cpu_flags: str = ""
    paravirtual: bool = False


def is_auto(model: str | None) -> bool:
    return (model or AUTO).partition(",")[0].lower() == AUTO


def within_cap(shared: frozenset[str], cap: Iterable[str], vendors: Set[str]) -> frozenset[str]:
    """Return what a cap with these flags leaves of the features that hosts of *vendors* share."""
    # Microcode brings the mitigations, and QEMU's models leave them to the operator. PCID is in the
    # silicon: of every Xeon since Westmere, but of no EPYC before Milan.
    exempt = {*MITIGATIONS} if vendors <= {INTEL} else {*MITIGATIONS} - {"pcid"}
    return shared & exempt.union(cap)


def optional_flags(hardware: Hardware) -> frozenset[str]:
    """Return the flags that the cluster has chosen, and without which the VM boots if it must."""
    return _optional_flags(hardware.cpu_model, hardware.cpu_flags)


@lru_cache(maxsize=64)  # Most VMs of a cluster have the same CPU.
def _optional_flags(model: str, flags: str) -> frozenset[str]:
    if not flags:
        return frozenset()
    return FLAGS.intersection(flags.split(",")) | (features(model) & IN_MODEL)


def fitted(hardware: H, offered: Set[str]) -> H:
    """Return *hardware* as it boots on a host whose KVM has *offered*; itself if that is all.

    *offered* is empty without KVM, or if it is unknown. The model then stays, and QEMU omits what
    the host lacks of it. That would not do for the other flags, which an older QEMU may not know.
    """
    if not hardware.cpu_flags or optional_flags(hardware) <= offered:
        return hardware
    lacking = IN_MODEL - offered if offered else frozenset()
    parts = hardware.cpu_model.split(",")
    model = ",".join(part for part in parts if part.removeprefix("+") not in lacking)
    flags = usable_flags(model, optional_flags(hardware) & offered)
    return hardware.model_copy(update={"cpu_model": model, "cpu_flags": flags})


def with_cpu_of(other: Hardware, hardware: H) -> H:
    """Return *hardware* with the CPU model and the flags of *other*."""
    return hardware.model_copy(update={"cpu_model": other.cpu_model, "cpu_flags": other.cpu_flags})


def is_fitted_from(stored: Hardware, running: Hardware) -> bool:
    """Return whether *stored* has the default CPU, and *running* differs only by its optional flags."""

    def rest(model: str) -> list[str]:
        return [part for part in model.split(",") if part.removeprefix("+") not in IN_MODEL]

    return bool(stored.cpu_flags) and rest(stored.cpu_model) == rest(running.cpu_model)


def flags_lost(stored: Hardware, running: Hardware) -> frozenset[str]:
    """Return the flags of the default CPU that a guest with the *running* hardware does not get."""
    return optional_flags(stored) - optional_flags(running) - features(running.cpu_model)


def describe_flags(flags: Set[str]) -> str:
    """Name the first few, as in "the CPU flags erms, pku and 3 more"."""
    named, more = sorted(flags)[:MAX_NAMED_FLAGS], len(flags) - MAX_NAMED_FLAGS
    noun = "the CPU flag" if len(flags) == 1 else "the CPU flags"
    return f"{noun} {', '.join(named)}" + (f" and {more} more" if more > 0 else "")
