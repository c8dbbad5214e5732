"""A cell's medians, its ratios to QEMU's best settings, and their text."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import median
from typing import Any

from bench.harness import Figures, percentile
from bench.vm.migration.contest import OURS, Contest
from bench.vm.migration.qemu_vm import is_encrypted
from bench.vm.migration.scale import link_name

FIGURES = (
    "seconds",
    "bytes",
    "downtime_ms",
    "cpu_seconds",
    "bytes_per_resent_page",
    "task_seconds",
    "command_seconds",
    "reported_downtime_ms",
    "pause_disks_ms",
    "pause_memory_ms",
    "pause_handover_ms",
)
"""``seconds`` covers RAM only; ``task_seconds`` adds starting QEMU and copying the disk.

``command_seconds`` lasts from the request until the source has cleaned up. For plain QEMU, which
checks nothing and copies no disk, it lasts from the start of one process to the end of the other.
The three parts of the downtime end with the mirrors, with QEMU's migration, and with the pause.
"""
P99_DOWNTIMES = 100
"""With fewer, the P99 would only be the maximum under another name."""
REACH_TO_TLS, REACH_TO_CLEAR, REACH_DOWNTIME_MS = 0.8, 0.8, 40
REACH_UNCAPPED_TO_CLEAR, REACH_DOWNTIME_TO_QEMU = 1.4, 2


def _medians(runs: Sequence[Figures]) -> dict[str, Any]:
    shown: dict[str, Any] = dict.fromkeys(FIGURES)
    for key in FIGURES:
        found = [one[key] for one in runs if key in one]
        if found and math.isfinite(median(found)):
            shown[key] = round(median(found), 3)
    finished = [one for one in runs if math.isfinite(one["seconds"])]
    each = {key: [round(one[key], 3) for one in finished] for key in ("seconds", "downtime_ms")}
    downtimes = each["downtime_ms"]
    p99 = round(percentile(downtimes, 0.99), 3) if len(downtimes) >= P99_DOWNTIMES else None
    return shown | {"downtime_p99_ms": p99, "n": len(runs), "each": each}


def summarize(contest: Contest) -> dict[str, Any]:
    """Return each method's medians and NovaCron's ratios to QEMU's best (None if unknown)."""
    peers = {name: _medians(runs) for name, runs in contest.runs.items()}
    ours = peers.pop(OURS)

    def ratio(key: str, best: float | None) -> float | None:
        return round(ours[key] / best, 3) if best and ours[key] is not None else None

    def ratio_to_least(key: str) -> float | None:
        return ratio(key, min(filter(None, (one[key] for one in peers.values())), default=None))

    ratios: dict[str, Any] = {}
    for kind, encrypted in (("tls", True), ("clear", False)):
        # A setting that was cut off counts with the time that it exceeded, to our disadvantage.
        seconds = {
            name: one["seconds"] or contest.cut_off.get(name, math.inf)
            for name, one in peers.items()
            if is_encrypted(name) == encrypted
        }
        best = min(seconds, key=seconds.__getitem__, default=None)
        known = best is not None and math.isfinite(seconds[best])
        ratios[f"best_{kind}"] = best if best and peers[best]["seconds"] else None
        ratios[f"ratio_seconds_to_{kind}"] = (
            ratio("seconds", seconds[best]) if best and known else None
        )
    return {
        **ours,
        **ratios,
        "ratio_bytes": ratio_to_least("bytes"),
        "ratio_downtime_ms": ratio_to_least("downtime_ms"),
        "ratio_resent_bytes": ratio_to_least("bytes_per_resent_page"),
        "peers": {name: one for name, one in peers.items() if one["seconds"]},
        "cut_off_seconds": {name: round(seconds, 2) for name, seconds in contest.cut_off.items()},
    }


def cell_name(cell: dict[str, Any]) -> str:
    return f"{link_name(cell['link_gbps'])}, {cell['guest']}"


def as_text(result: dict[str, Any]) -> str:
    lines = []
    for cell in result["cells"]:
        lines.append(f"{cell_name(cell)}; {cell['filled_mib']} MiB filled")
        finished = ({OURS: cell} if cell["seconds"] else {}) | cell["peers"]
        lines += [f"  {name:<17}{_figures_text(one)}" for name, one in finished.items()]
        lines += [
            f"  {name:<17}cut off: needs more than {seconds:.1f} s"
            for name, seconds in cell["cut_off_seconds"].items()
            if name not in finished
        ]
        lines += [f"  -> {text}" for text in _verdicts(cell)]
    return "\n".join(lines)


def _figures_text(one: dict[str, Any]) -> str:
    text = f"n={one['n']} {one['seconds']:6.2f} s {one['downtime_ms']:5.0f} ms"
    if one["downtime_p99_ms"] is not None:
        text += f" (P99 {one['downtime_p99_ms']:.0f} ms)"
    if one["command_seconds"]:
        text += f" {one['command_seconds']:6.2f} s in all"
    if one["bytes"]:
        text += f" {one['bytes'] / 1e6:7.1f} MB {one['cpu_seconds']:5.1f} CPU s"
    if resent := one["bytes_per_resent_page"]:
        text += f" {resent:5.0f} bytes per re-sent page"
    return text


def _verdicts(cell: dict[str, Any]) -> list[str]:
    def goal(value: float, reach: float, *, applies: bool) -> str:
        return f" (goal {reach}{'' if value <= reach else ', MISSED'})" if applies else ""

    found = []
    to_clear = REACH_TO_CLEAR if cell["link_gbps"] else REACH_UNCAPPED_TO_CLEAR
    for kind, words, reach, applies in (
        ("tls", "encrypted", REACH_TO_TLS, True),
        ("clear", "in the clear", to_clear, cell["link_gbps"] in (0, 1)),
    ):
        if (ratio := cell[f"ratio_seconds_to_{kind}"]) is not None:
            bound = "" if cell[f"best_{kind}"] else "less than "
            text = f"time: {bound}{ratio:.2f} of QEMU's best {words}"
            found.append(text + goal(ratio, reach, applies=applies))
    if cell["seconds"]:
        downtime_ms = cell["downtime_ms"]
        text = f"downtime: {downtime_ms:.0f} ms, at most {max(cell['each']['downtime_ms']):.0f}"
        text += goal(downtime_ms, REACH_DOWNTIME_MS, applies=cell["writes_slower_than_link"])
        found.append(f"{text}; the node reported {cell['reported_downtime_ms']:.0f}")
        if (ratio := cell["ratio_downtime_ms"]) is not None:
            text = f"downtime: {ratio:.2f} of QEMU's shortest"
            found.append(text + goal(ratio, REACH_DOWNTIME_TO_QEMU, applies=True))
        if cell["pause_disks_ms"] is not None:
            parts = ("disks", "memory", "handover")
            text = ", ".join(f"{part} {cell[f'pause_{part}_ms']:.0f}" for part in parts)
            found.append(f"of the downtime: {text}")
    return found
