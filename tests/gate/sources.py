"""Which other files of the checkout a Python file uses: by an import, or by name in a string."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

PRODUCT = "novacron/"
PACKAGES = (PRODUCT, "tests/", "bench/", "guest/")

_MODULE_NAME = re.compile(r"(?<![\w./-])(?:novacron|tests|bench|guest|tools)(?:\.\w+)+")
_NAME_START = re.compile(r"^novacron(?:\.\w+)+\.$", re.MULTILINE)
"""The start of an f-string that computes the name of a module."""
_FILE_NAME = re.compile(r"[\w-][\w.-]*\.\w+")
_PROMPTED = re.compile(r"^ *[\w-]*\$ (.*)", re.MULTILINE)
_COMMAND = re.compile(r"(?:^|[\s/])novacron [a-z-]|bin/novacron")


@dataclass(frozen=True)
class Source:
    uses: frozenset[str]
    text: str
    """Its names and strings in lower case, without comments and docstrings. Of a page, its commands."""


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


class Sources:
    """The Python files among *paths*, each read when it is first asked for.

    *paths* may name deleted files, so that whatever still uses one is found.
    """

    def __init__(self, root: Path, paths: Iterable[str]) -> None:
        self._root = root
        self.paths = frozenset(paths)
        self._read: dict[str, Source] = {}
        self._by_name: defaultdict[str, list[str]] = defaultdict(list)
        self._data: defaultdict[str, list[str]] = defaultdict(list)
        packages = {_parent(path) for path in self.paths if path.endswith(".py")}
        for path in self.paths:
            self._by_name[PurePosixPath(path).name].append(path)
            if path.startswith(PACKAGES) and not path.endswith((".py", ".md")):
                parents = map(str, PurePosixPath(path).parents)
                self._data[next(filter(packages.__contains__, parents), "")].append(path)

    def __getitem__(self, path: str) -> Source:
        if path not in self._read:
            file = self._root / path
            if not path.endswith((".py", ".md")) or not file.is_file():
                self._read[path] = Source(frozenset(), "")
            elif path.endswith(".md"):
                commands = _PROMPTED.findall(file.read_text())
                self._read[path] = Source(frozenset(), "\n".join(commands).lower())
            else:
                self._read[path] = self._parse(path, file)
        return self._read[path]

    def _parse(self, path: str, file: Path) -> Source:
        words, strings, modules = _contents(ast.parse(file.read_bytes(), path), path)
        text = "\n".join(strings)
        modules.update(_MODULE_NAME.findall(text))
        uses = {used for name in modules for used in self._imported_files(name)}
        # A file that is no Python belongs to the nearest package above it.
        uses.update(self._data[_parent(path)])
        if "import_module" in words:
            computed = tuple(start.replace(".", "/") for start in _NAME_START.findall(text))
            uses.update(other for other in self.paths if other.startswith(computed))
        if re.search(r"(?<!\S)-m(?!\S)", text):
            run = {*_MODULE_NAME.findall(text), *strings, *re.findall(r"-m (\w+)", text)}
            uses.update(self.paths & {f"{name.replace('.', '/')}/__main__.py" for name in run})
        named = self._named_files(text, path)
        if path.startswith(PRODUCT):
            # Its messages name pages and commands that it neither reads nor runs.
            uses.update(other for other in named if other.endswith(".py"))
        else:
            uses.update(named)
            if _COMMAND.search(text) or ("executable" in words and "novacron" in strings):
                uses.update(self.paths & {f"{PRODUCT}__main__.py"})
        return Source(frozenset(uses - {path}), "\n".join([*words, text]).lower())

    def _imported_files(self, name: str) -> Iterator[str]:
        """The files that importing *name* runs. It may end with attributes."""
        parts = name.split(".")
        for length in range(1, len(parts) + 1):
            stem = "/".join(parts[:length])
            yield from self.paths.intersection((f"{stem}.py", f"{stem}/__init__.py"))

    def _named_files(self, text: str, user: str) -> Iterator[str]:
        for name in self._by_name.keys() & set(_FILE_NAME.findall(text)):
            for path in self._by_name[name]:
                # Many modules share a name, so that alone means only the user's neighbour.
                if not name.endswith(".py") or path in text or _parent(path) == _parent(user):
                    yield path


def _contents(tree: ast.AST, path: str) -> tuple[set[str], set[str], set[str]]:
    """Return the names, the strings and the imported modules of a file."""
    words, strings, modules = set(), set(), set()
    pending = [tree]
    while pending:
        match node := pending.pop():
            case ast.Name():
                words.add(node.id)
            case ast.Constant():
                if isinstance(node.value, str):
                    strings.add(node.value)
            case ast.Import() | ast.ImportFrom():
                modules.update(_imported(node, path))
            case ast.Expr(value=ast.Constant()) | ast.Call(func=ast.Attribute(attr="getLogger")):
                pass  # A docstring, or a logger that is named after a module.
            case _:
                words.add(getattr(node, "attr", None) or getattr(node, "arg", None) or "")
                pending.extend(ast.iter_child_nodes(node))
    return words, strings, modules


def _imported(node: ast.Import | ast.ImportFrom, path: str) -> list[str]:
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    package = path.split("/")[: -node.level] if node.level else []
    return [".".join([*package, *filter(None, [node.module]), alias.name]) for alias in node.names]
