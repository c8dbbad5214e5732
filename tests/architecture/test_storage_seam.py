"""Orchestration names volumes; only a pool's driver knows where and how they are stored."""

from __future__ import annotations

import ast
from importlib.util import find_spec

from novacron.vm.storage import drivers
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from tests.architecture.tree import ROOT, python_files

STORAGE_INTERNALS = ("novacron.vm.storage.directory", "novacron.vm.storage.qemu_img")
DISK_PATHS = {"volume_file_paths", "new_temp_path", "path_of", "path", "vms", "images", "incoming"}
HOLDERS = ("pool", "home", "hypervisor", "driver")
REPORT_DIRECTORIES = {"doctor/pools.py", "storage/pools.py"}
"""They tell operators of a pool's own directory."""


def disk_paths(source: str) -> list[int]:
    """The lines that take a path from a pool, a driver or the hypervisor, or import storage's internals."""
    lines = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{alias.name}" for alias in node.names]
            lines += [node.lineno for name in names if name.startswith(STORAGE_INTERNALS)]
        elif isinstance(node, ast.Attribute) and node.attr in DISK_PATHS:
            holder = ast.unparse(node.value)
            if holder.endswith(HOLDERS) or "pools.get(" in holder or "driver_for(" in holder:
                lines.append(node.lineno)
    return lines


def test_the_search_finds_each_way_to_a_path() -> None:
    ways = [
        "self._pools.get(vm.pool).path_of(file)",
        "self._driver.volume_file_paths(disk)",
        "pool.vms / id",
        "from novacron.vm.storage import qemu_img",
    ]
    assert sorted(disk_paths("\n".join([*ways, "self._inventory.vms"]))) == [1, 2, 3, 4]


def test_the_search_uses_names_that_exist() -> None:
    assert not DISK_PATHS - {*dir(Pool), *Pool.__annotations__, *dir(PoolDriver)}
    assert all(map(find_spec, STORAGE_INTERNALS))
    assert {"get", "driver_for"} <= {*dir(Pools), *dir(drivers)}


def test_orchestration_handles_no_disk_path() -> None:
    found = [
        f"{path}:{line}"
        for path in python_files("novacron")
        if path.parts[1] == "orchestration" and "/".join(path.parts[2:]) not in REPORT_DIRECTORIES
        for line in disk_paths((ROOT / path).read_text())
    ]
    assert found == []
