"""Mermaid diagrams of the component registry, for the documentation."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.boot.checkpoint import AFTER_PHASE, INIT_START
from novacron.boot.graph import levels
from novacron.boot.registry import PHASES, ComponentDefinition, phase_edges


def dependency_graph(definitions: Sequence[ComponentDefinition]) -> str:
    """Return a Mermaid flowchart of component dependencies by phase; optional ones are dotted."""
    lines = ["flowchart LR"]
    for phase in PHASES:
        lines.append(f"  subgraph {phase}")
        lines += [f"    {d.name}:::{d.criticality}" for d in definitions if d.phase is phase]
        lines.append("  end")
    for definition in definitions:
        lines += [f"  {definition.name} --> {name}" for name in definition.requires]
        lines += [f"  {definition.name} -.-> {name}" for name in definition.wants]
    lines += [
        "  classDef critical stroke:#b00020,stroke-width:2px",
        "  classDef degraded stroke:#b26a00,stroke-width:2px",
        "  classDef warning stroke:#5f6368,stroke-dasharray:4",
    ]
    return "\n".join(lines) + "\n"


def boot_sequence(definitions: Sequence[ComponentDefinition]) -> str:
    """Return a Mermaid sequence diagram of the boot's phases, components and checkpoints."""
    lines = ["sequenceDiagram", "  participant E as engine", "  participant D as disk"]
    lines.append(f"  E->>D: checkpoint {INIT_START}")
    for phase in PHASES:
        edges = phase_edges(definitions, phase)
        lines.append(f"  Note over E: phase {phase}")
        lines += [f"  E->>E: initialize {', '.join(group)}" for group in levels(edges)]
        lines.append(f"  E->>D: checkpoint {AFTER_PHASE[phase]}")
    lines.append("  E->>E: announce READY")
    return "\n".join(lines) + "\n"
