"""Reads `tests/suites.toml`. It needs no library, because the gate starts before `.venv` exists."""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).resolve().parents[2]
GATE, LONG, RELEASE = "gate", "long", "release"
HOSTS = "tests/host/"

_DEFINES_OR_IMPORTS_TESTS = re.compile(
    r"^(async def test_|def test_|class Test[A-Z]|    test_\w+,$)", re.MULTILINE
)


@dataclass(frozen=True)
class Table:
    """Its paths start at the root of the checkout, as pytest's node ids do."""

    root: Path
    sets: dict[str, str]
    """The set of each path."""
    release_parts: dict[str, str]
    """The part of each path of the release set."""
    slow_paths: frozenset[str]
    main_paths: frozenset[str]
    on_qemu10: frozenset[str]

    @classmethod
    def read(cls, root: Path = ROOT) -> Table:
        table = tomllib.loads((root / "tests/suites.toml").read_text())
        parts = _by_entry(table[RELEASE])
        return cls(
            root,
            _by_entry({name: table[name] for name in (GATE, LONG)}) | dict.fromkeys(parts, RELEASE),
            parts,
            frozenset(f"tests/{path}" for path in table["slow_paths"]),
            frozenset(_by_entry(table["main_paths"])),
            frozenset(_by_entry(table["qemu10"])),
        )

    def set_of(self, path: str) -> str | None:
        return _nearest(path, self.sets)

    def release_part_of(self, path: str) -> str | None:
        return _nearest(path, self.release_parts) if self.set_of(path) == RELEASE else None

    def is_slow_path(self, path: str) -> bool:
        return self.set_of(path) == RELEASE or not self.slow_paths.isdisjoint(_with_parents(path))

    def files(self) -> list[str]:
        """Every file of tests, also those that pytest runs only where they are named."""
        return sorted(
            path.relative_to(self.root).as_posix()
            for path in (self.root / "tests").rglob("*.py")
            if path.name.startswith("test_") or _DEFINES_OR_IMPORTS_TESTS.search(path.read_text())
        )

    def on_hosts(self, name: str) -> list[str]:
        """The files of the set *name* that run on installed hosts."""
        return [
            file for file in self.files() if file.startswith(HOSTS) and self.set_of(file) == name
        ]


def _by_entry(lists: dict[str, list[str]]) -> dict[str, str]:
    return {f"tests/{entry}": name for name, entries in lists.items() for entry in entries}


def _with_parents(path: str) -> list[str]:
    return [path, *map(str, PurePosixPath(path).parents)]


def _nearest(path: str, values: dict[str, str]) -> str | None:
    return next((values[entry] for entry in _with_parents(path) if entry in values), None)
