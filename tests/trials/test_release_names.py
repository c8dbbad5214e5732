"""The upgrade guide's commands tell every earlier release apart, also those of one version."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.host import manual
from tests.trials.releases import require_commit

HEADING = "Find your release"
LAST_WITH_WRONG_LVM_BACKUPS = "5389b32c3^"


def printed_by(commit: str, directory: Path) -> list[str]:
    require_commit(commit)
    unpack = [
        "sh",
        "-c",
        'git archive "$0" novacron pyproject.toml | tar -x -C "$1"',
        commit,
        directory,
    ]
    subprocess.run(unpack, cwd=manual.CHECKOUT, check=True)
    # As pip would write it. The first release asks for its version there.
    version = tomllib.loads((directory / "pyproject.toml").read_text())["project"]["version"]
    (installed := directory / f"novacron-{version}.dist-info").mkdir()
    (installed / "METADATA").write_text(f"Name: novacron\nVersion: {version}\n")
    program = f'novacron() {{ {shlex.quote(sys.executable)} -m novacron "$@"; }}'
    return [
        subprocess.run(
            ["sh", "-c", f"{program}; {line}"],
            cwd=directory,
            env={"PATH": os.environ["PATH"]},
            capture_output=True,
            text=True,
        ).stdout.strip()
        for line in manual.sections(page=manual.UPGRADE_GUIDE)[HEADING]
    ]


def releases_by_output() -> dict[tuple[str, str], str]:
    row = r"(?m)^\| `([^`]+)` \| (?:`([^`]+)`|nothing[^|]*) \| ([\w.]+)"
    rows = re.findall(row, manual.section(manual.UPGRADE_GUIDE, HEADING))
    return {(first, second): release for first, second, release in rows}


@pytest.mark.parametrize(
    ("commit", "release"),
    [
        ("df844ba", "0.1.0"),
        ("ca96932b", "0.1.0"),
        ("3012f1f5", "0.1.0"),
        ("b6d326f0", "b6d326f0"),
        (LAST_WITH_WRONG_LVM_BACKUPS, "b6d326f0"),
        ("290191266", "290191266"),
    ],
)
def test_the_table_names_the_release(commit: str, release: str, tmp_path: Path) -> None:
    assert releases_by_output()[*printed_by(commit, tmp_path)] == release
