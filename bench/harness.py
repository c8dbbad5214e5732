"""Shared benchmark support: worker processes, percentiles and the host description."""

from __future__ import annotations

import json
import math
import os
import platform
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent

Figures = dict[str, float]


class BenchError(Exception):
    """A measurement failed or cannot run on this host."""


def percentile(values: Sequence[float], share: float) -> float:
    """Return the *share* quantile (0 to 1), interpolated linearly as in NumPy and R-7."""
    if not values:
        raise ValueError("no values")
    ordered = sorted(values)
    position = share * (len(ordered) - 1)
    below = math.floor(position)
    above = min(below + 1, len(ordered) - 1)
    return ordered[below] + (ordered[above] - ordered[below]) * (position - below)


def percentiles(values: Sequence[float], digits: int = 6) -> Figures:
    """Return p50, p95 and p99; with fewer than 100 values p99 is close to the maximum."""
    return {f"p{share}": round(percentile(values, share / 100), digits) for share in (50, 95, 99)}


def run_interleaved(
    subjects: Sequence[Callable[[], None]],
    runs: int,
    warm_up: int = 2,
    progress: Callable[[int, int], None] | None = None,
) -> None:
    """Call the subjects in turn for *warm_up* + *runs* rounds; the caller discards the warm-up.

    The order reverses each round, so that drift (temperature, other load, the page cache) affects
    all subjects equally.
    """
    for number in range(warm_up + runs):
        ordered = subjects if number % 2 == 0 else list(reversed(subjects))
        for subject in ordered:
            subject()
        if progress is not None:
            progress(number + 1, warm_up + runs)


def child_environment(**variables: str) -> dict[str, str]:
    """Return the environment without node, systemd, Python and coverage settings that skew results."""
    drop = ("NOVACRON_", "PYTHON", "NOTIFY_SOCKET", "WATCHDOG_", "COVERAGE_")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(drop)}
    # Keep the caller's bytecode cache: without one, Python recompiles at every start.
    if "PYTHONPYCACHEPREFIX" in os.environ:
        kept["PYTHONPYCACHEPREFIX"] = os.environ["PYTHONPYCACHEPREFIX"]
    return kept | variables


def python_command(*arguments: str) -> list[str]:
    return [sys.executable, *arguments]


def run_worker(module: str, request: object, *, timeout: float) -> Any:
    """Run ``python -m MODULE`` with *request* as JSON input, and return its JSON output.

    Raises BenchError if the worker fails, prints invalid JSON or exceeds *timeout* seconds.
    """
    try:
        result = subprocess.run(
            python_command("-m", module),
            input=json.dumps(request),
            capture_output=True,
            text=True,
            timeout=timeout,
            check=True,
            cwd=ROOT,
            env=child_environment(),
        )
        return json.loads(result.stdout)
    except subprocess.TimeoutExpired as exc:
        raise BenchError(f"{module} timed out after {timeout:.0f} s") from exc
    except subprocess.CalledProcessError as exc:
        raise BenchError(f"{module} failed:\n{exc.stderr}") from exc
    except ValueError as exc:
        raise BenchError(f"{module} did not print JSON") from exc


def describe_environment() -> dict[str, Any]:
    """Return the commit and host details to record with a benchmark's results."""
    return {
        "commit": _git("rev-parse", "HEAD"),
        "modified": bool(_git("status", "--porcelain", "--untracked-files=no")),
        "date": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "cpu": _cpu_model(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_mib": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 1024**2,
        "kernel": platform.release(),
        "python": platform.python_version(),
        "load": [round(value, 2) for value in os.getloadavg()],
    }


def _git(*arguments: str) -> str | None:
    try:
        result = subprocess.run(
            ["git", *arguments], cwd=ROOT, capture_output=True, text=True, timeout=10, check=True
        )
    except (OSError, subprocess.SubprocessError):
        return None
    return result.stdout.strip()


def _cpu_model() -> str:
    try:
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    except OSError:
        pass
    return platform.machine()


def print_progress(text: str) -> None:
    """Write progress to standard error, leaving standard output for the results."""
    sys.stderr.write(text)
    sys.stderr.flush()
