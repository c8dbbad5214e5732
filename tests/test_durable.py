from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from novacron.durable import make_directory
from tests.architecture.tree import sources_with


@pytest.fixture
def no_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


@pytest.mark.usefixtures("no_umask")
def test_a_directory_and_those_above_it_are_made_with_their_mode_whatever_the_umask(
    tmp_path: Path,
) -> None:
    make_directory(tmp_path / "dwcp" / "transfers" / "own")
    make_directory(tmp_path / "dwcp" / "transfers" / "shared", 0o770)

    modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")}
    assert modes == {"dwcp": 0o755, "transfers": 0o755, "own": 0o700, "shared": 0o770}


def test_nobody_makes_directories_above_another_one_in_any_other_way() -> None:
    others = [
        str(path)
        for path, source in sources_with("parents=True", "makedirs(").items()
        if re.search(r"parents=True|\bmakedirs\(", source) and path.name != "durable.py"
    ]
    assert others == []
