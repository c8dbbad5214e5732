"""The CPU model of new VMs: the best that every possible destination host supports."""

from __future__ import annotations

import re
from collections.abc import Iterable, Set

from novacron.vm.qemu.cpu_models import flag_values
from novacron.vm.settings import MAX_CPU_MODEL_CHARACTERS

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

KVM offers several under both Intel's and AMD's names."""

AUTO = "auto"

XSAVE_LEAF = "xsaveopt=on"
"""Makes QEMU offer the CPUID leaf that describes XSAVE, which it does not infer from ``+xsave``.
Without the leaf a guest turns off XSAVE, and with it AVX. ``min-level=13`` would offer it too, but
an emulated guest then hangs when it enables XSAVE. Placement need not demand the flag: QEMU offers
the leaf even on a host that lacks it."""
_WITHOUT_XSAVE = re.compile(
    r"(westmere|nehalem|penryn|conroe|core2?duo|n270|pentium[23]?|486|opteron_g[123]|phenom|athlon"
    r"|(qemu|kvm)(32|64))(-ibrs|-v\d)?",
    re.IGNORECASE,
)
_HAS_XSAVE_LEAF = ("qemu64", "kvm64")
_PREREQUISITES = (
    (re.compile(r"avx512(?!f$).+"), ("xsave", "avx", "avx512f")),
    (re.compile(r"avx.+|fma4?|f16c|xop|vaes|vpclmulqdq"), ("xsave", "avx")),
    (re.compile(r"avx|xsave.+|xgetbv1|pku|mpx"), ("xsave",)),
)


def expand_model(model: str, hosts: Iterable[Set[str]]) -> str:
    """Expand ``auto`` or an x86-64 level to a QEMU model with the mitigations of all *hosts*.

    Any model is returned as :func:`repair_model` leaves it.
    """
    name, *flags = model.split(",")
    # Proxmox calls the second level x86-64-v2-AES, and RHEL writes x86_64.
    name = name.lower().replace("_", "-").removesuffix("-aes")
    if name != AUTO and name not in NAMED_LEVELS:
        return repair_model(model)
    everywhere = _common_cpu_features(hosts)
    highest = next(one for one in NAMED_LEVELS.values() if everywhere.issuperset(one))
    implied = (*NAMED_LEVELS.get(name, highest), *(one for one in MITIGATIONS if one in everywhere))
    # In QEMU +flag overrides flag=off, but the operator's flags must win.
    named = flag_values(model)
    remaining = (f"+{flag}" for flag in implied if flag not in named)
    return repair_model(",".join((BASE, *remaining, *flags)))


def repair_model(model: str) -> str:
    """Return *model* with what a guest needs in order to use its flags. Idempotent.

    The repair is part of the text, so that every release builds the same CPU from it. What the
    operator has set stays. The result is too long for a request only if it cannot be shortened.
    """
    name, values = model.partition(",")[0], flag_values(model)
    is_turned_off = "off" in (values.get("xsave"), values.get("xsaveopt"))
    if is_turned_off or not _WITHOUT_XSAVE.fullmatch(name):
        return model
    enabled = {flag for flag, value in values.items() if value == "on"}
    needed = {one for flag in enabled for one in prerequisites(flag)}
    added = [f"+{flag}" for flag in sorted(needed - values.keys())]
    has_leaf = name.lower().startswith(_HAS_XSAVE_LEAF) or values.keys() & {"level", "min-level"}
    if "xsaveopt" not in values and ("+xsave" in added or ("xsave" in enabled and not has_leaf)):
        added.append(XSAVE_LEAF)
    return _shortened(",".join((model.rstrip(","), *added))) if added else model


def prerequisites(flag: str) -> tuple[str, ...]:
    """Return the CPU features without which a guest cannot use *flag*, as far as XSAVE goes."""
    return next((needed for flags, needed in _PREREQUISITES if flags.fullmatch(flag)), ())


def _shortened(model: str) -> str:
    """Drop the optional plus of as many flags as it takes to fit a request to any release.

    Mitigations come first, because the placement of earlier releases overlooks such flags.
    """
    parts = model.split(",")
    for flag in reversed((*LEVELS[0], *MITIGATIONS)):
        is_too_long = len(",".join(parts)) > MAX_CPU_MODEL_CHARACTERS
        if is_too_long and f"+{flag}" in parts and f",{flag}=" not in model:
            parts[parts.index(f"+{flag}")] = flag
    return ",".join(parts)


def level_of(model: str) -> str:
    """Return the highest x86-64 level whose features *model* lists explicitly."""
    return next(name for name, level in NAMED_LEVELS.items() if features(model).issuperset(level))


def features(model: str) -> frozenset[str]:
    """Return the CPU features that *model* enables with ``+flag``, or with its short form."""
    return frozenset(
        part.removeprefix("+")
        for part in model.split(",")
        if part.startswith("+") or part in (*LEVELS[0], *MITIGATIONS)
    )


def _common_cpu_features(hosts: Iterable[Set[str]]) -> set[str]:
    return set.intersection(*map(set, hosts), {*LEVELS[0], *MITIGATIONS})
