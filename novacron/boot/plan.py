"""``--plan``: the order of a boot, its expected times and its worst case. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from novacron.boot.graph import critical_path, finish_times, levels
from novacron.boot.options import EngineOptions
from novacron.boot.registry import PHASES, ComponentDefinition, phase_edges
from novacron.component import JsonObject


def plan(
    definitions: Sequence[ComponentDefinition],
    options: EngineOptions,
    durations: Mapping[str, float] | None = None,
) -> JsonObject:
    """Return the boot plan as JSON, in seconds; ``expected`` needs an earlier boot's *durations*."""
    by_name = {one.name: one for one in definitions}
    retry = options.retry
    sleeping = sum(retry.schedule()) * (1 + retry.jitter)
    timeout = {name: options.start_timeout(name, one.component) for name, one in by_name.items()}
    slowest = {name: round(retry.attempts * timeout[name] + sleeping, 3) for name in by_name}
    took = {name: (durations or {}).get(name, 0.0) for name in by_name}
    phases: list[JsonObject] = []
    begin = latest = 0.0
    for phase in PHASES:
        edges = phase_edges(definitions, phase)
        ready = {name: begin + end for name, end in finish_times(edges, took).items()}
        components = [
            {
                "name": name,
                "level": level,
                "criticality": str(by_name[name].criticality),
                "requires": list(by_name[name].requires),
                "wants": list(by_name[name].wants),
                "expected_start": round(ready[name] - took[name], 6) if durations else None,
                "expected_ready": round(ready[name], 6) if durations else None,
                "start_timeout": timeout[name],
                "attempts": retry.attempts,
                "worst_case": slowest[name],
            }
            for level, group in enumerate(levels(edges))
            for name in group
        ]
        deadline = options.deadlines[phase]
        worst = min(deadline, critical_path(edges, slowest)[1])
        latest += worst
        begin = max(ready.values(), default=begin)
        phases.append(
            {
                "name": str(phase),
                "deadline": deadline,
                "worst_case": round(worst, 3),
                "components": components,
            }
        )
    return {
        "schedule": options.schedule,
        "max_concurrency": options.max_concurrency,
        "retry_schedule": options.retry.schedule(),
        "retry_jitter": options.retry.jitter,
        "phases": phases,
        "expected": round(begin, 3) if durations else None,
        "worst_case": round(min(latest, options.total), 3),
        "deadline": options.total,
    }


def as_text(value: JsonObject) -> str:
    """Format the boot plan as text."""
    lines = [
        f"Schedule {value['schedule']}, at most {value['max_concurrency']} components at once.",
        "Retries after "
        + ", ".join(f"{delay:g}" for delay in value["retry_schedule"])
        + f" s (each ± {value['retry_jitter']:.0%}).",
    ]
    for phase in value["phases"]:
        lines.append("")
        lines.append(
            f"{phase['name']}: deadline {phase['deadline']:g} s, "
            f"worst case {phase['worst_case']:g} s"
        )
        for component in phase["components"]:
            after = component["requires"] + [f"{name}?" for name in component["wants"]]
            expected = component["expected_start"]
            when = f"+{expected:.3f} s" if expected is not None else f"level {component['level']}"
            lines.append(
                f"  {component['name']:<18} {component['criticality']:<9} {when:<10} "
                f"{component['attempts']} x {component['start_timeout']:g} s"
                + (f"  after {', '.join(after)}" if after else "")
            )
    lines.append("")
    if value["expected"] is not None:
        lines.append(f"Expected, based on the last boot: {value['expected']:.3f} s.")
    lines.append(f"Worst case: {value['worst_case']:g} s; then the boot is rolled back.")
    lines.append("? marks an optional dependency: it is waited for, but its failure is tolerated.")
    return "\n".join(lines) + "\n"
