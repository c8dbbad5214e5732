"""Times short Python processes from outside: a command, or a bare import."""

from __future__ import annotations

import resource
import subprocess
import time
from pathlib import Path

from bench.harness import ROOT, BenchError, child_environment, python_command
from bench.nodes.node import BootedNode


def time_python(*arguments: str, checkout: Path = ROOT) -> tuple[float, float]:
    """Run Python in *checkout*; return its seconds and its CPU seconds, from fork to exit."""
    before, began = _children_cpu_seconds(), time.monotonic()
    # With a time-out, run() would poll for the exit in steps of up to 50 ms.
    done = subprocess.run(
        python_command(*arguments),
        cwd=checkout,
        env=child_environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    seconds = time.monotonic() - began
    if done.returncode != 0:
        raise BenchError(f"python {' '.join(arguments)} failed:\n{done.stderr}")
    return seconds, _children_cpu_seconds() - before


def time_vm_list(node: BootedNode, checkout: Path = ROOT) -> float:
    """Return the CPU seconds of ``novacron vm list``, without those of *node*."""
    command = ("vm", "list", "--context", "local", "--data-dir", str(node.data_dir))
    return time_python("-m", "novacron", *command, checkout=checkout)[1]


def _children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
