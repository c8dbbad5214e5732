"""Commands and nodes whose standard streams are closed, or on a disk that is full."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.node_process import DEADLINE, FREE_PORTS

SHOW = ("novacron", "config", "show")
UNKNOWN = ("novacron", "config", "explain", "nothing")
CHECK = ("novacron.boot", "--check")


def run(redirected: str, *module: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run ``python -m`` *module* with its streams *redirected* by a shell."""
    return subprocess.run(
        ["sh", "-c", f'exec "$@" {redirected}', "sh", sys.executable, "-m", *module],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        env=environment,
        check=False,
    )


@pytest.mark.slow
@pytest.mark.parametrize("streams", [">&-", "2>&-", "<&- >&- 2>&-", "2>/dev/full"])
@pytest.mark.parametrize(("module", "status"), [(SHOW, 0), (UNKNOWN, 1), (CHECK, 0)])
def test_a_command_keeps_its_exit_status_with_closed_or_full_streams(
    streams: str, module: tuple[str, ...], status: int
) -> None:
    assert run(streams, *module).returncode == status


@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize("module", [SHOW, CHECK])
def test_a_command_fails_if_its_output_cannot_be_written(
    module: tuple[str, ...], unbuffered: str
) -> None:
    done = run(">/dev/full", *module, PYTHONUNBUFFERED=unbuffered)
    assert done.returncode == 1
    assert done.stderr.endswith("standard output: No space left on device\n")
    assert len(done.stderr.splitlines()) == 1


@pytest.mark.parametrize("streams", ["<&- >&- 2>&-", ">/dev/full 2>/dev/full"])
def test_a_node_boots_with_closed_or_full_streams(tmp_path: Path, streams: str) -> None:
    module = ("novacron.boot", "--data-dir", str(tmp_path / "data"), *FREE_PORTS)
    assert run(streams, *module, "--exit-when-ready").returncode == 0
    assert "components started" in (tmp_path / "data" / "log" / "novacron.log").read_text()
