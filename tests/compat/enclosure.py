"""A program with a network and a directory of its own.

Nodes remember addresses of others and absolute paths of files, some of them hashed or signed. So a
stored pair of nodes needs the same ones again, on every machine and in any number of test runs at
once. Each run gets them in namespaces of its own, which are gone with it: there :data:`ROOT` is the
run's own directory, and every port is free. Launchers and QEMUs, which outlive their node, end with
the PID namespace.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.node_process import REPOSITORY
from tests.waiting import DEADLINE

ROOT = Path("/media")
"""Every system has this directory, and keeps nothing in it that a node needs."""

_RUN_SECONDS = 7 * DEADLINE
"""A run is many waits, each with its own deadline and a better message."""

# The shell stays as the namespace's first process, which has to reap orphans.
_SCRIPT = 'ip link set lo up; hostname host; mount --bind "$1" "$2"; shift 2; "$@"; exit'


def _unshare() -> list[str]:
    """Root may do so; others where the kernel lets them be root of a user namespace."""
    user = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    return ["unshare", *user, "--mount", "--net", "--uts", "--pid", "--kill-child", "--mount-proc"]


def obstacle() -> str | None:
    """Why this process can have no enclosure; None if it can."""
    try:
        probe = subprocess.run([*_unshare(), "true"], capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return "unshare is not installed (Debian: apt-get install util-linux)"
    if probe.returncode == 0:
        return None
    return f"needs root, or user namespaces for everybody: {probe.stderr.strip()}"


def skip_without_enclosure() -> None:
    """On CI the test goes on, and fails."""
    why = obstacle()
    if why is not None and "CI" not in os.environ:
        pytest.skip(f"these nodes need their own paths and ports: {why}")


def run_enclosed(directory: Path, *arguments: str) -> str:
    """What ``python -m`` *arguments* prints, with *directory* at :data:`ROOT`. It and all it started
    are gone when this returns, also if it hangs."""
    there = ["sh", "-ec", _SCRIPT, "sh", str(directory), str(ROOT)]
    process = subprocess.Popen(
        [*_unshare(), *there, sys.executable, "-m", *arguments],
        stdout=subprocess.PIPE,
        stdin=subprocess.DEVNULL,
        text=True,
        cwd=REPOSITORY,
        start_new_session=True,
    )
    try:
        output, _ = process.communicate(timeout=_RUN_SECONDS)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
    assert process.returncode == 0, f"{arguments[0]} failed with {process.returncode}: see above"
    return output
