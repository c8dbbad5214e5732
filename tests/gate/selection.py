"""Chooses the slow checks that a change can affect.

A test file reaches what it uses, what that uses, and so on. A whole node loads every feature, so
by that alone each test of one would reach everything. The way from the node's wiring into a feature
therefore counts only if the test, or a helper of it, has one of the feature's words.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path, PurePosixPath

from tests.gate.sources import PRODUCT, Sources

TABLE = "tests/gate/selection.toml"
_UNTRACED = 1000
"""The distance of a file that is not reached step by step."""
_TEST_FILE = re.compile(r"tests/(.*/)?test_[^/]*\.py")


@dataclass(frozen=True)
class Feature:
    source: tuple[str, ...]
    words: re.Pattern[str]


class Selection:
    def __init__(self, root: Path, paths: Iterable[str], changed: Iterable[str]) -> None:
        table = tomllib.loads((root / TABLE).read_text())
        self._changed = {path for path in changed if not path.startswith(tuple(table["unused"]))}
        self._sources = Sources(root, {*paths, *self._changed})
        self._traced = tuple(table["traced"])
        self._plugins = table["plugins"]
        self._wiring = tuple(table["wiring"])
        self._native = tuple(table["native"])
        self._every_feature = re.compile(table["names_every_feature"], re.MULTILINE)
        self._reads = table["reads"]
        self._features = {
            name: Feature(
                tuple(PRODUCT + path for path in one["source"]),
                re.compile(one["words"], re.MULTILINE),
            )
            for name, one in table["features"].items()
        }
        self._feature_of = cache(self._feature_of)
        self._features_named_in = cache(self._features_named_in)
        self._read_by = cache(self._read_by)
        self._steps = cache(self._steps)

    def affects_everything(self) -> list[str]:
        """The changed files whose users cannot be traced, such as the locks and the C sources."""
        return sorted(path for path in self._changed if not path.startswith(self._traced))

    def native_reason(self) -> str | None:
        """Return a changed file that the sanitizers or the fuzzers depend on."""
        return min((path for path in self._changed if path.startswith(self._native)), default=None)

    def changes_for(self, test: str, *runners: str) -> dict[str, int]:
        """The changed files that *test* or its *runners* depend on, each with its distance."""
        reached = self.reach(test, *runners) if self._changed else {}
        untraced = dict.fromkeys(self.affects_everything(), _UNTRACED)
        return untraced | {path: reached[path] for path in self._changed & reached.keys()}

    def reach(self, test: str, *runners: str) -> dict[str, int]:
        """Every file that *test* depends on, with the number of steps that lead there."""
        beside = (
            str(folder / name)
            for folder in PurePosixPath(test).parents
            for name in ("conftest.py", "__init__.py")
        )
        around = *runners, *self._plugins, *self._sources.paths.intersection(beside)
        reached = {**dict.fromkeys(around, 1), test: 0}
        named: set[str | None] = {None, *self._features_in(test)}
        if self._every_feature.search(self._sources[test].text):
            named.update(self._features)
        latest, barred, steps = {test}, {}, 0
        while latest:
            steps += 1
            for path in latest:
                named |= self._features_named_in(path)
                for feature, used in self._steps(path).items():
                    barred.setdefault(feature, set()).update(used)
            opened = (barred.pop(feature) for feature in named & barred.keys())
            latest = set().union(*opened) - reached.keys()
            if steps == 1:
                latest.update(around)
            reached |= dict.fromkeys(latest - reached.keys(), steps)
        read = (path for reader in reached for path in self._read_by(reader))
        return dict.fromkeys(read, _UNTRACED) | reached

    def _read_by(self, reader: str) -> list[str]:
        read = tuple(
            start
            for key, starts in self._reads.items()
            if reader.startswith(key)
            for start in starts
        )
        return [path for path in self._sources.paths if path.startswith(read)] if read else []

    def _steps(self, path: str) -> dict[str | None, set[str]]:
        """What *path* uses, by the feature that a test must name to follow it there."""
        if not self._wires(path):
            return {None: set(self._sources[path].uses)}
        steps: dict[str | None, set[str]] = {}
        for used in self._sources[path].uses:
            if not used.endswith(".md") and not _TEST_FILE.fullmatch(used):
                steps.setdefault(self._feature_of(used), set()).add(used)
        return steps

    def _wires(self, path: str) -> bool:
        return path.startswith(self._wiring) and self._feature_of(path) is None

    def _feature_of(self, path: str) -> str | None:
        found = (name for name, one in self._features.items() if path.startswith(one.source))
        return next(found, None)

    def _features_named_in(self, path: str) -> set[str]:
        if path.startswith(PRODUCT) or self._wires(path):
            return set()
        return self._features_in(self._sources[path].text)

    def _features_in(self, text: str) -> set[str]:
        return {name for name, feature in self._features.items() if feature.words.search(text)}
