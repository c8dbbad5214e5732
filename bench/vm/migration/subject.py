"""Live migration between two nodes, compared with QEMU's built-in methods."""

from __future__ import annotations

import argparse
import json
from pathlib import Path
from typing import Any

from bench.harness import ROOT, BenchError, describe_environment
from bench.processes import find_program, first_line
from bench.vm.migration import cells, report, scale
from bench.vm.migration.qemu_vm import SETTINGS


def add_arguments(parser: argparse.ArgumentParser) -> None:
    def add_number(group: Any, flag: str, default: int | None, unit: str, text: str) -> None:
        text += " (default: %(default)s)" if default else ""
        group.add_argument(flag, type=_positive, default=default, metavar=unit, help=text)

    text = f"migrations for each figure; {report.P99_DOWNTIMES} also give the P99 of the downtime"
    add_number(parser, "--runs", 3, "N", text)
    add_number(parser, "--memory", None, "MIB", "guest memory (default: 512; with --scale 4096)")
    add_number(parser, "--filled", None, "MIB", "guest memory to fill (default: about 60 %%)")
    add_number(parser, "--downtime-limit", 75, "MS", "for NovaCron and QEMU alike")
    parser.add_argument(
        "--peers", nargs="*", choices=SETTINGS, help="QEMU settings to compare with; may be empty"
    )
    parser.add_argument(
        "--checkout",
        type=lambda text: Path(text).resolve(),
        default=ROOT,
        help="measure the nodes of another checkout, built with `make install`",
    )
    parser.add_argument(
        "--set",
        type=lambda text: text.partition("=")[::2],
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="a setting for both nodes",
    )
    group = parser.add_argument_group("cells: time and downtime by link and guest")
    group.add_argument(
        "--warm-memory",
        action="store_true",
        help="touch free memory before each migration, if this host is a VM that gives it back",
    )
    group.add_argument(
        "--cells",
        choices=cells.CELLS,
        default="some",
        help="some (ten), all (each guest on each link), or image (a guest whose image both hosts have)",
    )
    group.add_argument(
        "--links", type=float, nargs="+", metavar="GBPS", help="link rates; 0 is uncapped"
    )
    group.add_argument("--guests", nargs="+", choices=cells.GUESTS, help="guest workloads")
    text = "pages that a busy guest writes (default: 20,000 a second, fewer below 1 Gbit/s)"
    add_number(group, "--write-rate", None, "PAGES", text)
    text = "timeout, added to the time that the link needs for the filled memory"
    add_number(group, "--enough", 30, "SECONDS", text)
    text = (
        "cut QEMU off at this multiple of NovaCron's time, until one of its settings has finished"
    )
    add_number(group, "--patience", 2, "FACTOR", text)
    group = parser.add_argument_group("scale: CPU time by thread for a large guest and disk")
    group.add_argument("--scale", action="store_true", help="measure this instead of the cells")
    parts = ("memory", "disk")
    group.add_argument("--parts", nargs="+", choices=parts, default=parts)
    add_number(group, "--lanes", 4, "N", "lanes and engine threads, and QEMU's multifd channels")
    add_number(group, "--disk", 100, "GIB", "the disk's size")
    add_number(group, "--disk-data", 2048, "MIB", "data on the disk")


def _positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.checkout != ROOT and not (args.checkout / ".venv/bin/python").exists():
        raise BenchError(f"{args.checkout} has no .venv: run `make install` there")
    conditions = {
        "qemu": first_line([find_program("qemu-system-x86_64", "qemu-system-x86"), "-version"]),
        "checkout": str(args.checkout),
        "settings": dict(args.set),
        "downtime_limit_ms": args.downtime_limit,
        "warm_memory": args.warm_memory,
    }

    def save_unfinished(result: dict[str, Any]) -> None:
        if args.save is not None:
            whole = result | conditions | {"unfinished": True}
            whole["environment"] = describe_environment()
            args.save.write_text(json.dumps(whole, indent=2) + "\n")

    measure_subject = scale.measure if args.scale else cells.measure
    return measure_subject(args, save_unfinished) | conditions


def as_text(result: dict[str, Any]) -> str:
    return report.as_text(result) if "cells" in result else scale.as_text(result)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    if "cells" in result:
        unit = "seconds"
        charts = {
            report.cell_name(cell): {
                name: one["seconds"] or 0
                for name, one in {"NovaCron": cell, **cell["peers"]}.items()
            }
            for cell in result["cells"]
        }
    else:
        unit = "CPU seconds of the busiest thread"
        parts = result.get("memory", {}).get("methods", {}) | result.get("disk", {}).get(
            "links", {}
        )
        charts = {
            name: {
                "{host} {program} {thread}".format(**row): row["busiest_seconds"]
                for row in part["threads"]
            }
            for name, part in parts.items()
        }
    figure, axes = subplots(len(charts), 1, width=7.0, height=2.6 * len(charts))
    for axis, title in zip(axes if len(charts) > 1 else [axes], charts, strict=True):
        axis.barh(list(charts[title]), list(charts[title].values()), height=0.6)
        axis.set_title(title)
        axis.set_xlabel(unit)
    save(figure, path, result["environment"])
