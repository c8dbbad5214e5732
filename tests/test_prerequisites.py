"""What is skipped on a developer's machine fails under CI."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

SAMPLE = """
import os, subprocess, pytest
os.geteuid = lambda: 1000

def test_quick(): pass

@pytest.mark.root("mounts")
def test_root(): pass

def test_program(): subprocess.run(["redis-server", "--version"])

def test_wrong(): assert 1 == 2
"""


def outcomes(folder: Path, repository: Path, **environment: str) -> dict[str, str]:
    """Of the sample, on a machine without any program."""
    (folder / "pytest.ini").write_text("[pytest]\ntestpaths = .\nmarkers =\n root\n")
    (folder / "test_sample.py").write_text(SAMPLE)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-v", "-p", "tests.prerequisites"],
        cwd=folder,
        env={
            "PATH": os.devnull,
            "PYTHONPATH": str(repository),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            **environment,
        },
        capture_output=True,
        text=True,
    )
    return dict(re.findall(r"^test_\w+.py::test_(\w+) ([A-Z]+)", done.stdout, re.MULTILINE))


def test_only_what_lacks_root_or_a_program_is_skipped(tmp_path: Path, repository: Path) -> None:
    assert outcomes(tmp_path, repository) == {
        "quick": "PASSED",
        "root": "SKIPPED",
        "program": "SKIPPED",
        "wrong": "FAILED",
    }


def test_under_ci_nothing_is_skipped(tmp_path: Path, repository: Path) -> None:
    found = outcomes(tmp_path, repository, CI="true")
    assert (found["root"], found["program"]) == ("ERROR", "FAILED")
