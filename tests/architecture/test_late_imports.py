"""Imports stand at the top of a module, but where a feature, a command or a heavy library loads."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatch
from functools import cache

import pytest

from tests.architecture.tree import ROOT, python_files

LOADERS = (
    # The node's entry point, which imports no more than its arguments ask for.
    *("boot.__main__", "node.run", "node.composition"),
    # Components, which every boot imports, load their features.
    *("*.component", "cluster.anchoring.checkpointer", "environment.detection"),
    *("log", "network", "security"),
    # A request loads the feature that serves it.
    *("api.authentication", "api.gate", "api.rest.router", "api.operations.*"),
    # A Ceph pool, an HSM, a kind of backup target and a guest network load their clients.
    *("vm.storage.rbd.saved_pools", "security.keys.master_source"),
    *("vm.backups.serving.main", "vm.networks.service"),
    # A command loads only what it runs, also in the modules that it shares with the node.
    *("cli", "cli.*", "config.layers", "config.loaded", "config.loading", "config.options"),
    *("config.shortcut", "boot.notify", "node.process_state"),
    *("security.audit.log", "security.keys.references"),
)
"""The modules below `novacron` that may import anything inside a function."""
HEAVY_LIBRARIES = {
    *("alembic", "cryptography", "ctypes", "difflib", "h2", "h11", "lz4", "numpy", "pkcs11"),
    *("psutil", "psycopg", "rados", "rbd", "rich", "trio_websocket", "wsproto", "yaml"),
    *("httpcore", "zstandard"),
}
"""Any module may import late what would bring one of these with it."""


class Imports:
    """The imports of *sources*, which has the text of each module by its name."""

    def __init__(self, sources: Mapping[str, str]) -> None:
        self._sources = sources
        self._of = cache(lambda module: list(self._below(ast.parse(sources[module]), False)))

    def _below(self, parent: ast.AST, is_late: bool) -> Iterator[tuple[str, bool]]:
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.Import):
                yield from ((alias.name, is_late) for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                for alias in node.names:
                    name = f"{node.module}.{alias.name}"
                    yield name if name in self._sources else str(node.module), is_late
            elif isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
                yield from self._below(ast.Module(node.orelse, []), is_late)
            elif not isinstance(node, ast.expr):
                is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
                yield from self._below(node, is_late or is_function)

    def late(self, module: str) -> set[str]:
        return {name for name, is_late in self._of(module) if is_late}

    def heavy_libraries(self, module: str) -> set[str]:
        """Return the heavy libraries that an import of *module* loads."""
        loaded, pending = set(), [module]
        while pending:
            if (name := pending.pop()) and name not in loaded:
                loaded.add(name)
                pending.append(name.rpartition(".")[0])
                if name in self._sources:
                    pending += (found for found, is_late in self._of(name) if not is_late)
        return loaded & HEAVY_LIBRARIES

    def misplaced(self, modules: Iterable[str]) -> set[tuple[str, str]]:
        """Return each of *modules* with what it imports late, although that defers no library."""
        return {
            (module, name)
            for module in modules
            for name in self.late(module)
            if self.heavy_libraries(name) <= self.heavy_libraries(module)
        }


def test_the_search_finds_the_late_imports_that_defer_no_library() -> None:
    sources = {
        "app.light": "if TYPE_CHECKING:\n  import numpy",
        "app.heavy": "import numpy.linalg",
        "app.defers": "def f():\n  from app import heavy\n  import yaml",
        "app.needless": "class C:\n  async def f(self):\n    if self:\n      from app.light import x",
        "app.too_late": "import app.heavy\ndef f():\n  import numpy",
    }
    found = Imports(sources).misplaced(sources)
    assert found == {("app.needless", "app.light"), ("app.too_late", "numpy")}


@pytest.mark.slow
def test_only_loaders_import_late_what_is_not_a_heavy_library() -> None:
    sources = {
        ".".join(path.with_suffix("").parts).removesuffix(".__init__"): (ROOT / path).read_text()
        for path in python_files("novacron")
    }
    imports = Imports(sources)
    loaders = {
        pattern: {module for module in sources if fnmatch(module, f"novacron.{pattern}")}
        for pattern in LOADERS
    }
    misplaced = imports.misplaced(set(sources).difference(*loaders.values()))
    assert not misplaced, "import these at the top of the module"
    unused = [pattern for pattern, modules in loaders.items() if not imports.misplaced(modules)]
    assert not unused, "these load nothing any more"
