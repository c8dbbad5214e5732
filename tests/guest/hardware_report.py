"""Asks the small guest for its hardware, and compares that with the VM's view."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from novacron.placement.processors import features

SCRIPT = """
echo flags=$(grep -m1 ^flags /proc/cpuinfo | cut -d: -f2)
echo cpus=$(grep -c ^processor /proc/cpuinfo)
echo host_bridge=$(cat /sys/bus/pci/devices/0000:00:00.0/device)
echo machine_type=$(cat /sys/class/dmi/id/product_version)
echo firmware=$([ -d /sys/firmware/efi ] && echo uefi || echo bios)
echo secure_boot=$(dmesg | grep -c 'Secure boot enabled')
echo hyperv=$(dmesg | grep -o 'Hyper-V: privilege flags.*')
echo ram=$(for r in /sys/firmware/memmap/*; do grep -q RAM $r/type && cat $r/start $r/end; done)
"""
"""The firmware's memory map also has the RAM that ``mem=`` keeps the kernel from using."""

FIRMWARE_BYTES = 64 * 1024**2
"""The most that the firmware keeps for itself."""
CHIPSETS = {"0x1237": "i440fx", "0x29c0": "q35"}
LEVEL_2 = {"cx16", "lahf_lm", "popcnt", "pni", "ssse3", "sse4_1", "sse4_2", "aes"}
KERNEL_NAMES = {"spec-ctrl": "ibrs", "amd-stibp": "stibp", "amd-ssbd": "ssbd"}
HYPERV_PRIVILEGES = {"runtime": 0, "time": 1, "synic": 2, "stimer": 3, "vapic": 4, "vpindex": 6}
HYPERV_PRIVILEGES |= {"reset": 7}
HYPERV_HINTS = {"relaxed": 5, "ipi": 10}
"""Bits of CPUID 0x40000003 and 0x40000004. Linux does not print the count of hv-spinlocks."""


def parse(output: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in output.splitlines() if line)


def assert_guest_matches(shown: Mapping[str, Any], output: str) -> None:
    """Assert that the guest which printed *output* for :data:`SCRIPT` has what *shown* lists.

    It must lack exactly those flags that the view's warning names.
    """
    found = parse(output)
    flags, listed = set(found["flags"].split()), features(shown["cpu_model"])
    missing = {
        one for one in listed if KERNEL_NAMES.get(one, re.sub("[-.]", "_", one)) not in flags
    }
    warned = re.search(r"runs without ([^:;]*):", shown.get("cpu_warning", ""))
    assert missing == listed.intersection(warned[1].split(", ") if warned else ()), missing
    assert flags >= LEVEL_2

    bounds = [int(one, 16) for one in found["ram"].split()]
    ram_bytes = sum(bounds[1::2]) - sum(bounds[::2])
    assert 0 <= shown["memory_bytes"] - ram_bytes < FIRMWARE_BYTES, ram_bytes
    seen = {
        "cpus": int(found["cpus"]),
        "chipset": CHIPSETS[found["host_bridge"]],
        "machine_type": found["machine_type"],
        "firmware": found["firmware"],
        "secure_boot": found["secure_boot"] != "0",
    }
    assert seen == {name: shown[name] for name in seen}

    is_listed = shown["hyperv"] == "on" or (shown["hyperv"], shown["os"]) == ("auto", "windows")
    has_hyperv = is_listed and "Hyper-V" not in shown.get("cpu_warning", "")
    expected = {*HYPERV_PRIVILEGES, *HYPERV_HINTS} if has_hyperv else set()
    assert hyperv_features(found["hyperv"]) == expected, found["hyperv"]


def hyperv_features(line: str) -> set[str]:
    words = {name: int(value, 16) for name, value in re.findall(r"(low|hints) (0x\w+)", line)}
    return {
        feature
        for word, bits in (("low", HYPERV_PRIVILEGES), ("hints", HYPERV_HINTS))
        for feature, bit in bits.items()
        if words.get(word, 0) >> bit & 1
    }
