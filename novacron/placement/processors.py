"""The CPU model of new VMs: the best that every host has that they may move to."""

from __future__ import annotations

from collections.abc import Iterable, Set

BASE = "Westmere"
"""A model that x86 hosts of the last fifteen years support: x86-64-v2, with AES."""
_V3 = ("avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave")
_V4 = ("avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl")
LEVELS = ((*_V3, *_V4), _V3)
"""The levels of the x86-64 psABI, the highest first: what each adds to :data:`BASE`. Models of QEMU
would do for processors of one maker only: they name features that the others lack."""
NAMED_LEVELS = {"x86-64-v4": LEVELS[0], "x86-64-v3": LEVELS[1], "x86-64-v2": ()}

MITIGATIONS = (
    *("pcid", "spec-ctrl", "stibp", "ssbd", "md-clear"),
    *("ibpb", "ibrs", "amd-stibp", "amd-ssbd", "virt-ssbd"),
)
"""What a guest needs to defend itself against Meltdown, Spectre and MDS on Intel and on AMD; see QEMU's
``cpu-models-x86.rst.inc``. KVM offers several of them under the names of both vendors.

With all of them and the highest level a model has 194 characters, and nodes accept 200."""

AUTO = "auto"


def highest_model(hosts: Iterable[Set[str]]) -> str:
    """QEMU's ``-cpu`` for the best CPU that all *hosts* can run, from the features of each."""
    everywhere = _everywhere(hosts)
    level = next(one for one in NAMED_LEVELS.values() if everywhere.issuperset(one))
    return _with_mitigations(level, everywhere)


def expand_model(model: str, hosts: Iterable[Set[str]]) -> str:
    """*model* with ``auto`` or the name of a level written as QEMU takes it, with the mitigation flags
    that all *hosts* have. Any other model stays as it is."""
    name, *flags = model.split(",")
    # Proxmox calls the second level x86-64-v2-AES, and RHEL writes x86_64.
    name = name.lower().replace("_", "-").removesuffix("-aes")
    if name == AUTO:
        expanded = highest_model(hosts)
    elif name in NAMED_LEVELS:
        expanded = _with_mitigations(NAMED_LEVELS[name], _everywhere(hosts))
    else:
        return model
    # In QEMU +flag wins over flag=off, and the operator's word is to be the last.
    named = {flag.lower().replace("_", "-").lstrip("+-").partition("=")[0] for flag in flags}
    kept = [part for part in expanded.split(",") if part.lstrip("+") not in named]
    return ",".join((*kept, *flags))


def level_of(model: str) -> str:
    """The name of the highest level whose features *model* lists one by one."""
    return next(name for name, level in NAMED_LEVELS.items() if features(model).issuperset(level))


def features(model: str) -> frozenset[str]:
    """The features that *model* needs, as far as its name tells."""
    return frozenset(part[1:] for part in model.split(",") if part.startswith("+"))


def _everywhere(hosts: Iterable[Set[str]]) -> set[str]:
    return set.intersection(*map(set, hosts), {*LEVELS[0], *MITIGATIONS})


def _with_mitigations(level: Iterable[str], everywhere: Set[str]) -> str:
    return ",+".join((BASE, *level, *(flag for flag in MITIGATIONS if flag in everywhere)))
