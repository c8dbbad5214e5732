"""Boot time analysis like ``systemd-analyze``, from stored reports. Never imported in a boot."""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from novacron.boot.analysis import blame, critical_path, diff, plot
from novacron.boot.report import BootReport, ReportError
from novacron.boot.report_store import ReportStore
from novacron.system import rights

main_choices: Final = ("blame", "critical-path", "plot", "json", "diff")  # of ``--analyze``


def render(kind: str, *reports: BootReport, as_json: bool = False) -> str:
    """Render one boot report (two for ``diff``, the earlier first) as text, SVG or JSON."""
    if kind == "plot":
        return plot.as_svg(*reports)
    if kind == "json":
        return reports[0].dumps(indent=2)
    module = {"blame": blame, "critical-path": critical_path, "diff": diff}[kind]
    return (
        json.dumps(module.as_json(*reports), indent=2) if as_json else str(module.as_text(*reports))
    )


def run(
    kind: str,
    store: ReportStore,
    selectors: Sequence[str] = (),
    output_path: str | None = None,
    as_json: bool = False,
) -> int:
    """Run ``--analyze`` *kind*, print or save the result, and return the exit code.

    *selectors* are as for :meth:`ReportStore.find` and default to the latest boot. ``diff``
    compares the last two boots by default, or a single given boot with the latest.
    """
    boots = list(selectors)
    if kind == "diff":
        boots = [*boots, "-1"] if len(boots) == 1 else boots or ["-2", "-1"]
    needed = 2 if kind == "diff" else 1
    boots = boots or ["-1"]
    if len(boots) != needed:
        return _print_error(f"--analyze {kind} takes {needed} boot(s), not {len(boots)}", 2)
    if kind == "plot" and as_json:
        return _print_error("--analyze plot draws SVG; for JSON use --analyze json", 2)
    try:
        reports = [store.find(selector) for selector in boots]
    except ReportError as exc:
        return _print_error(str(exc), 1)
    if kind == "diff" and reports[0].boot_id == reports[1].boot_id:
        return _print_error("--analyze diff needs two different boots", 2)
    result = render(kind, *reports, as_json=as_json).rstrip("\n") + "\n"
    if output_path is None and kind == "plot" and sys.stdout.isatty():
        # Do not dump SVG source to a terminal.
        output_path = f"boot-{reports[0].boot_id[:8]}.svg"
    if output_path is None or output_path == "-":
        sys.stdout.write(result)
        return 0
    try:
        with rights.as_writer(output_path):
            Path(output_path).write_text(result, encoding="utf-8")
    except OSError as exc:
        return _print_error(
            f"cannot write {output_path}: {exc.strerror}. Choose another file with --output", 1
        )
    sys.stdout.write(f"{output_path}\n")
    return 0


def _print_error(message: str, code: int) -> int:
    sys.stderr.write(f"novacron: {message}\n")
    return code
