"""Finds and loads modules with less work than Python's own finder, for the length of a boot.

A boot imports some 800 modules. For each, Python checks again whether its directory has changed,
and computes the same paths several times. This finder lists a directory once. It reads Python's own
bytecode files, under Python's rule: their header must name the source's time and size. Whatever is
not such a plain case is left to Python.
"""

from __future__ import annotations

import _imp
import io
import marshal
import os
import sys
from collections.abc import Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import MAGIC_NUMBER, cache_from_source
from types import CodeType, ModuleType

_TIMESTAMP_HEADER = MAGIC_NUMBER + bytes(4)
"""The start of a bytecode file that is validated by time and size, rather than by hash (PEP 552)."""


class _Directory:
    """The source modules in a directory, and the other names that could be imported from it."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.sources: set[str] = set()
        self.others: set[str] = set()
        for name in os.listdir(path):
            stem, _, suffix = name.partition(".")
            if suffix == "py":
                self.sources.add(stem)
            elif suffix in ("", "pyc") or f".{suffix}" in EXTENSION_SUFFIXES:
                self.others.add(stem)
        self._cache, _, name = cache_from_source(f"{path}/x.py").rpartition("/")
        self._cache_suffix = name.removeprefix("x")

    def module_spec(self, name: str, stem: str) -> ModuleSpec:
        """Return the spec of the module *name*, whose source is *stem* in this directory."""
        source, cached = f"{self.path}/{stem}.py", f"{self._cache}/{stem}{self._cache_suffix}"
        spec = ModuleSpec(name, _Loader(name, source, cached), origin=source)
        spec.has_location = True
        spec.cached = cached
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, name: str, source: str, cached: str) -> None:
        self.name, self.path, self._cached = name, source, cached

    def get_code(self, fullname: str) -> CodeType | None:
        try:
            source = os.stat(self.path)
            with io.FileIO(self._cached) as file:
                data = file.readall()
        except OSError:
            return super().get_code(fullname)
        stamp = int(source.st_mtime) & 0xFFFFFFFF | (source.st_size & 0xFFFFFFFF) << 32
        if not data.startswith(_TIMESTAMP_HEADER + stamp.to_bytes(8, "little")):
            return super().get_code(fullname)
        code: CodeType = marshal.loads(memoryview(data)[16:])
        # As Python does: the installation may have been moved.
        _imp._fix_co_filename(code, self.path)  # type: ignore[attr-defined]
        return code


class ModuleFinder:
    """An entry of :data:`sys.meta_path` for source modules and regular packages."""

    def __init__(self) -> None:
        self._directories: dict[str, _Directory] = {}

    def install(self) -> None:
        """Put this finder just before Python's, so that built-in and frozen modules come first."""
        sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    def uninstall(self) -> None:
        """Leave further imports to Python, which notices files that are added or removed."""
        # A new list: another thread may be iterating over this one.
        sys.meta_path = [finder for finder in sys.meta_path if finder is not self]

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec that Python's finder would return, or None to let that search."""
        stem = name.rpartition(".")[2]
        for entry in sys.path if path is None else path:
            if not (isinstance(entry, str) and entry.startswith("/")):
                return None
            try:
                directory = self._directory(entry)
            except FileNotFoundError:
                continue
            except OSError:
                return None  # An archive, for example.
            if stem in directory.others:
                return self._package_spec(name, f"{entry}/{stem}")
            if stem in directory.sources:
                return directory.module_spec(name, stem)
        return None

    def _package_spec(self, name: str, path: str) -> ModuleSpec | None:
        try:
            package = self._directory(path)
        except OSError:
            return None  # An extension module.
        if "__init__" not in package.sources or "__init__" in package.others:
            return None
        spec = package.module_spec(name, "__init__")
        spec.submodule_search_locations = [path]
        return spec

    def _directory(self, path: str) -> _Directory:
        if path not in self._directories:
            self._directories[path] = _Directory(path)
        return self._directories[path]


BOOT_FINDER = ModuleFinder()
"""Installed by ``python -m novacron.boot`` until the node is READY."""
