"""The reviewed CPU flags that the default CPU may have beyond its model, and QEMU's ``-cpu``. Pure.

A flag is listed if it makes guests faster or safer, and if QEMU migrates its state between hosts
that have it. These never are: vmx and svm (nested guests), hle, rtm and tsx-* (microcode withdraws
them), mpx (newer CPUs lack it), invtsc (it forbids migration), waitpkg (a waiting guest keeps its
CPU), and la57 (slower page walks). A new flag needs a new spec version.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from typing import TYPE_CHECKING, Final

from novacron.vm.qemu.cpu_models import flag_values

if TYPE_CHECKING:
    from novacron.vm.spec import Hardware

INTEL: Final = "GenuineIntel"
ARCH_CAPABILITIES: Final = "arch-capabilities"

_INTEL_IMMUNITIES: Final = """
    rdctl-no ssb-no mds-no taa-no pschange-mc-no skip-l1dfl-vmentry sbdr-ssdp-no fbsdp-no psdp-no
    pbrsb-no gds-no rfds-no bhi-no its-no"""
_OTHER_IMMUNITIES: Final = (
    "mcdt-no amd-no-ssb null-sel-clr-base srso-no srso-user-kernel-no tsa-sq-no tsa-l1-no"
)
_BY_PREREQUISITES: Final = {
    "": f"""
        rdtscp pdpe1gb tsc-deadline tsc-adjust rdrand rdseed adx fsgsbase smep smap umip rdpid
        erms fsrm fzrm fsrs fsrc clflushopt clwb cldemote 3dnowprefetch prefetchiti wbnoinvd
        movdiri movdir64b serialize cmpccxadd sha-ni gfni
        sse4a misalignsse mmxext clzero no-nested-data-bp lfence-always-serializing
        flush-l1d verw-clear amd-psfd {ARCH_CAPABILITIES} {_OTHER_IMMUNITIES}""",
    "pcid": "invpcid",
    "xsave": "xsavec xgetbv1 xsaveerptr pku",
    "xsave xsavec": "xsaves",
    "xsave xsaves xgetbv1": "xfd",
    "xsave xfd": "amx-tile",
    "amx-tile": "amx-int8 amx-bf16 amx-fp16 amx-complex",
    "xsave avx avx2": """
        vaes vpclmulqdq avx-vnni avx-ifma avx-vnni-int8 avx-vnni-int16 avx-ne-convert
        sha512 sm3 sm4""",
    "xsave avx avx512f avx512bw avx512vl": """
        avx512ifma avx512vbmi avx512vbmi2 avx512vnni avx512bitalg avx512-vpopcntdq avx512-bf16
        avx512-fp16 avx512-vp2intersect""",
    "spec-ctrl": "intel-psfd ipred-ctrl rrsba-ctrl bhi-ctrl",
    "ibpb": "ibpb-brtype sbpb",
    "ibrs": "auto-ibrs",
    "amd-stibp": "stibp-always-on",
    ARCH_CAPABILITIES: f"rsba fb-clear rfds-clear {_INTEL_IMMUNITIES}",
    f"{ARCH_CAPABILITIES} spec-ctrl": "ibrs-all",
}
PREREQUISITES: Final[Mapping[str, frozenset[str]]] = {
    flag: frozenset(needed.split())
    for needed, flags in _BY_PREREQUISITES.items()
    for flag in flags.split()
}
"""Every flag by QEMU's name, after those without which a guest cannot use it."""
FLAGS: Final = frozenset(PREREQUISITES)
IMMUNITIES: Final = frozenset(f"{_INTEL_IMMUNITIES} {_OTHER_IMMUNITIES}".split())
"""They tell a guest that it needs no mitigation, and so must be true of the host that runs it."""

PARAVIRTUAL: Final = (
    *("kvm-pv-unhalt", "kvm-pv-tlb-flush", "kvm-pv-ipi", "kvm-pv-sched-yield"),
    *("kvm-poll-control", "kvm-asyncpf-int"),
)
"""What KVM has since Linux 5.8, and QEMU turns on only for ``host``."""

_AMX_LEAVES: Final = "min-level=0x1e"
"""QEMU raises the CPUID levels for all other flags. Without these leaves Linux turns XSAVE off."""


def offered_by(vendor: str, kvm_features: Iterable[str]) -> frozenset[str]:
    """Return those of the features of a host's KVM that the default CPU may have."""
    features = frozenset(kvm_features)
    # KVM also emulates this register on AMD's CPUs, where Windows 11 then does not boot.
    return features if vendor == INTEL else features - {ARCH_CAPABILITIES}


def usable_flags(model: str, offered: Set[str]) -> str:
    """Return the ``cpu_flags`` that *model* can have of those *offered*. What it names itself wins."""
    named = flag_values(model)
    enabled = {flag for flag, value in named.items() if value == "on"}
    excluded = {*named, "amx-tile"} if named.keys() & {"level", "min-level"} else named.keys()
    chosen = []
    for flag, needed in PREREQUISITES.items():
        if flag in offered and flag not in excluded and needed <= enabled:
            enabled.add(flag)
            chosen.append(flag)
    return ",".join(sorted(chosen))


def flags_of(hardware: Hardware) -> list[str]:
    """Return the flags beyond the CPU model. An archive or a partner can add no others to them."""
    return [flag for flag in hardware.cpu_flags.split(",") if flag in FLAGS]


def with_flags(model: str, hardware: Hardware, accelerator: str) -> str:
    """Return *model* with the flags of *hardware*. Its own come last, and so override them."""
    if accelerator != "kvm":
        return model
    name, *own = model.split(",")
    flags = [*(PARAVIRTUAL if hardware.paravirtual else ()), *flags_of(hardware)]
    leaves = [_AMX_LEAVES] if "amx-tile" in flags else []
    return ",".join((name, *(f"{flag}=on" for flag in flags), *leaves, *own))
