"""Failures before the engine runs: their text on the terminal, and their boot report."""

from __future__ import annotations

import contextlib
import json
import os
import sys
from pathlib import Path

from novacron.boot.node_view import EngineView
from novacron.boot.process_start import ProcessStart
from novacron.component import JsonObject, NodeState
from novacron.data_directory import DataDirectory
from novacron.durable import make_directory, write_atomically
from novacron.errors import NovaCronError


def explain(error: NovaCronError) -> str:
    """Format an error for the terminal, with its cause, remedy and key."""
    if getattr(error, "problems", ()):
        return f"{error}\n"
    lines = [f"{error.what[:1].upper()}{error.what[1:]}."]
    if error.why:
        lines.append(f"  why:    {error.why}")
    if error.remedy:
        lines.append(f"  remedy: {error.remedy}")
    if error.key:
        lines.append(f"  key:    {error.key}")
    return "\n".join(lines) + "\n"


def new_view(start: ProcessStart) -> EngineView:
    """Create the state of a new boot, with a new id."""
    return EngineView(os.urandom(16).hex(), os.getpid(), start.wall)


def early_report(view: EngineView, start: ProcessStart, error: Exception) -> JsonObject:
    """Return the report of a boot that failed with *error* before the engine ran."""
    view.stage = NodeState.FAILED
    view.seconds = round(start.elapsed(), 6)
    view.fail(None, error, view.seconds)
    return view.report()


def save_early_failure(data: DataDirectory, report: JsonObject) -> None:
    """Leave the cause of a boot that stored no report for ``novacron doctor``, if that is possible."""
    with contextlib.suppress(OSError):
        # Never leave a file that the node's user cannot replace.
        if data.root.stat().st_uid == os.geteuid():
            make_directory(data.boot)
            cause = {"started": report["started"], "failure": report["failure"]}
            write_atomically(data.early_failure, json.dumps(cause).encode())


def write_report(path: Path, report: JsonObject) -> None:
    """Write the ``--report`` file. A failure is printed and otherwise ignored."""
    try:
        write_atomically(path, json.dumps(report, indent=2).encode() + b"\n", mode=0o644)
    except OSError as exc:
        sys.stderr.write(f"cannot write the report to {path}: {exc.strerror or exc}\n")
