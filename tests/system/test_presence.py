"""Whether a path is there, on every Python."""

import errno
import os
import re

import pytest

from novacron.system import presence
from tests.architecture.tree import sources_with

QUESTIONS = presence.exists, presence.is_dir, presence.is_file
KEEPS_DATA = "cluster", "database", "dwcp", "files", "orchestration", "security", "tasks", "vm"


def test_files_directories_and_absent_paths_are_told_apart(tmp_path):
    (file := tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    assert [ask(file) for ask in QUESTIONS] == [True, False, True]
    assert [ask(tmp_path) for ask in QUESTIONS] == [True, True, False]
    for absent in (tmp_path / "none", file / "below", tmp_path / "loop", "a\0"):
        assert not any(ask(absent) for ask in QUESTIONS)


@pytest.mark.parametrize("number", [errno.EIO, errno.ESTALE, errno.EACCES])
def test_an_error_does_not_count_as_absent(monkeypatch, number):
    def fail(path):
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        for ask in QUESTIONS:
            with pytest.raises(OSError, match=os.strerror(number)):
                ask("/overlay")


def test_code_that_keeps_data_does_not_ask_pathlib():
    asks = re.compile(r"(?<!\bself)(?<!\bentry)(?<!\btable)\.(exists|is_dir|is_file)\(\)")
    assert not [
        path
        for path, source in sources_with(".exists()", ".is_dir()", ".is_file()").items()
        if path.parts[1] in KEEPS_DATA and asks.search(source)
    ]
