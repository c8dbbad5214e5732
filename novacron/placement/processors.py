"""The CPU model of new VMs: the best that every possible destination host supports."""

from __future__ import annotations

from collections.abc import Iterable, Set

BASE = "Westmere"
"""A model that x86 hosts of the last fifteen years support: x86-64-v2, with AES."""
_V3 = ("avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave")
_V4 = ("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl")
LEVELS = ((*_V3, *_V4), _V3)
"""What each x86-64 psABI level adds to :data:`BASE`, highest first. QEMU's named models would suit
only one vendor: they include features that the others lack."""
NAMED_LEVELS = {"x86-64-v4": LEVELS[0], "x86-64-v3": LEVELS[1], "x86-64-v2": ()}

MITIGATIONS = (
    *("pcid", "spec-ctrl", "stibp", "ssbd", "md-clear"),
    *("ibpb", "ibrs", "amd-stibp", "amd-ssbd", "virt-ssbd"),
)
"""Guest CPU flags against Meltdown, Spectre and MDS; see QEMU's ``cpu-models-x86.rst.inc``.

KVM offers several under both Intel's and AMD's names. With all of them and the highest level, a
model has 194 characters; nodes accept 200."""

AUTO = "auto"


def highest_model(hosts: Iterable[Set[str]]) -> str:
    """Return QEMU's ``-cpu`` for the best CPU that all *hosts* (feature sets) support."""
    everywhere = _common_cpu_features(hosts)
    level = next(one for one in NAMED_LEVELS.values() if everywhere.issuperset(one))
    return _cpu_model_with_mitigations(level, everywhere)


def expand_model(model: str, hosts: Iterable[Set[str]]) -> str:
    """Expand ``auto`` or an x86-64 level to a QEMU model with the mitigations of all *hosts*."""
    name, *flags = model.split(",")
    # Proxmox calls the second level x86-64-v2-AES, and RHEL writes x86_64.
    name = name.lower().replace("_", "-").removesuffix("-aes")
    if name == AUTO:
        expanded = highest_model(hosts)
    elif name in NAMED_LEVELS:
        expanded = _cpu_model_with_mitigations(NAMED_LEVELS[name], _common_cpu_features(hosts))
    else:
        return model
    # In QEMU +flag overrides flag=off, but the operator's flags must win.
    named = {flag.lower().replace("_", "-").lstrip("+-").partition("=")[0] for flag in flags}
    remaining = [part for part in expanded.split(",") if part.lstrip("+") not in named]
    return ",".join((*remaining, *flags))


def level_of(model: str) -> str:
    """Return the highest x86-64 level whose features *model* lists explicitly."""
    return next(name for name, level in NAMED_LEVELS.items() if features(model).issuperset(level))


def features(model: str) -> frozenset[str]:
    """Return the CPU features that *model* enables with ``+flag``."""
    return frozenset(part[1:] for part in model.split(",") if part.startswith("+"))


def _common_cpu_features(hosts: Iterable[Set[str]]) -> set[str]:
    return set.intersection(*map(set, hosts), {*LEVELS[0], *MITIGATIONS})


def _cpu_model_with_mitigations(level: Iterable[str], everywhere: Set[str]) -> str:
    """Return QEMU's CPU model with *level*'s flags and the common Spectre mitigations."""
    return ",+".join((BASE, *level, *(flag for flag in MITIGATIONS if flag in everywhere)))
