from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from novacron.cli.man_page import man_page, path
from novacron.cli.parser import COMMANDS


def test_the_manual_page_is_fresh(repository: Path) -> None:
    text = path(repository).read_text(encoding="utf-8")
    assert text == man_page(), "run `make docs`"


def test_man_shows_it_without_a_warning(repository: Path) -> None:
    assert shutil.which("man"), "man is missing: run tests/install-packages"
    done = subprocess.run(
        ["man", "--warnings", "-l", path(repository)],
        env={"PATH": "/usr/bin:/bin", "LC_ALL": "C.UTF-8", "MANWIDTH": "80", "PAGER": "cat"},
        capture_output=True,
        text=True,
        timeout=300,
        check=True,
    )
    assert done.stderr == ""
    for command in COMMANDS:
        assert f"novacron {command}" in done.stdout
