"""The boot's module finder imports what Python's own would, and never outdated bytecode."""

from __future__ import annotations

import os
import py_compile
import subprocess
import sys
import zipfile
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder
from importlib.util import cache_from_source, module_from_spec
from pathlib import Path
from types import ModuleType

import pytest

from novacron.boot.module_finder import ModuleFinder


def write(path: Path, text: str = "") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def compile_source(path: Path, mode: str = "TIMESTAMP") -> Path:
    py_compile.compile(str(path), invalidation_mode=py_compile.PycInvalidationMode[mode])
    return Path(cache_from_source(str(path)))


def find(name: str, *directories: Path) -> ModuleSpec | None:
    return ModuleFinder().find_spec(name, [str(one) for one in directories])


def load(name: str, directory: Path) -> ModuleType:
    spec = find(name, directory)
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def replace_keeping_time(path: Path, text: str) -> None:
    before = path.stat()
    path.write_text(text)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.mark.parametrize(
    "files",
    [
        ["first/a.py", "second/a.py"],
        ["first/a.txt", "second/a.py"],
        ["first/a/__init__.py", "first/a.py"],
        ["second/a/__init__.py"],
    ],
)
def test_a_module_is_found_where_python_finds_it(tmp_path: Path, files: list[str]) -> None:
    for name in files:
        write(tmp_path / name)
    directories = [tmp_path / "first", tmp_path / "second"]
    ours, theirs = find("a", *directories), PathFinder.find_spec("a", list(map(str, directories)))
    for attribute in ("name", "origin", "cached", "submodule_search_locations", "has_location"):
        assert getattr(ours, attribute) == getattr(theirs, attribute)


@pytest.mark.parametrize(
    "other",
    [f"a{EXTENSION_SUFFIXES[0]}", "a.pyc", "a/data.txt", f"a/__init__{EXTENSION_SUFFIXES[0]}"],
)
def test_a_name_that_is_not_plain_source_is_left_to_python(tmp_path: Path, other: str) -> None:
    write(tmp_path / "first" / other)
    write(tmp_path / "second" / "a.py")
    assert find("a", tmp_path / "first", tmp_path / "second") is None


def test_a_search_that_reaches_an_archive_is_left_to_python(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "first.zip", "w") as archive:
        archive.writestr("a.py", "")
    write(tmp_path / "second" / "a.py")
    assert find("a", tmp_path / "first.zip", tmp_path / "second") is None


def test_current_bytecode_is_used_and_names_its_source_after_a_move(tmp_path: Path) -> None:
    source = write(tmp_path / "old" / "a.py", "f = lambda: 1")
    compile_source(source)
    replace_keeping_time(source, "f = lambda: 2")  # Python would not notice this either.
    moved = source.parent.rename(tmp_path / "new")
    module = load("a", moved)
    assert module.f() == 1
    assert module.f.__code__.co_filename == str(moved / "a.py")


@pytest.mark.parametrize("change", ["time", "size", "hash", "python", "empty", "missing"])
def test_outdated_bytecode_is_not_run(tmp_path: Path, change: str) -> None:
    source = write(tmp_path / "a.py", "value = 1")
    cached = compile_source(source, "CHECKED_HASH" if change == "hash" else "TIMESTAMP")
    replace_keeping_time(source, "value =  2" if change == "size" else "value = 2")
    if change == "time":
        os.utime(source, (1, 1))
    elif change == "python":
        cached.write_bytes(b"\0\0" + cached.read_bytes()[2:])
    elif change == "empty":
        cached.write_bytes(b"")
    elif change == "missing":
        cached.unlink()
    assert load("a", tmp_path).value == 2


def test_an_installed_finder_serves_imports_until_it_is_uninstalled() -> None:
    program = """
from novacron.boot.module_finder import BOOT_FINDER
BOOT_FINDER.install()
import json.decoder
BOOT_FINDER.uninstall()
import colorsys
print(type(json.decoder.__loader__).__name__, type(colorsys.__loader__).__name__)
"""
    output = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=300)
    assert output.split() == ["_Loader", "SourceFileLoader"]
