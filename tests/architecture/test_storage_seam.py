"""Only a pool's driver knows where and how volumes are stored, and which kind of pool it has."""

from __future__ import annotations

import ast
import re
from importlib.util import find_spec, resolve_name
from pathlib import Path

import pytest

from novacron.vm.storage import drivers
from novacron.vm.storage.driver import PoolDriver
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.registry import DRIVERS
from tests.architecture.tree import mentions, product_sources

STORAGE_INTERNALS = tuple(
    f"novacron.vm.storage.{name}"
    for name in ("block_jobs", "directory", "files", "qcow2", "qemu_img")
)
DISK_PATHS = {"volume_file_paths", "new_temp_path", "path_of", "path", "vms", "images", "incoming"}
HOLDERS = ("pool", "home", "hypervisor", "driver")
ACCESS = re.compile(rf"\.(?:{'|'.join(DISK_PATHS)})\b")
HOLDER = re.compile(rf"pools\s*\.get\(|driver_for\(|(?:{'|'.join(HOLDERS)})[\s)]*{ACCESS.pattern}")
REPORT_DIRECTORIES = {"checks/doctor/pools.py", "checks/selftest/pools.py", "storage/pools.py"}
"""They tell operators of a pool's own directory."""
PACKAGES = {name: target.rsplit(".", 2)[0] for name, target in DRIVERS.items()}
ADMINISTRATORS = {
    "novacron.orchestration.storage.ceph": "rbd",
    "novacron.orchestration.storage.lvm": "lvm",
}
"""The feature that adds a kind of pool may import its driver's package."""
BUILDS_ON = {"lvm": "directory"}
"""Both have qcow2 chains, which are merged by the same steps."""
DISPATCHERS = ("novacron.vm.storage.drivers", "novacron.vm.storage.pools")
"""They look a pool's driver up in the registry."""
OF_OTHER_HOSTS = ("novacron.vm.sources.images", "novacron.vm.sources.libvirt_domains")
"""They tell apart the disks of another hypervisor, which are in none of our pools."""
RELEVANT = re.compile(r"pool|[dD]river|rbd|lvm|storage|Trash|\.product|from \.")
"""Every question has one of these; parsing the other files too would take seconds."""


def disk_paths(source: str) -> list[int]:
    """The lines that take a path from a pool, a driver or the hypervisor, or import storage's internals."""
    imports = mentions(source, (*STORAGE_INTERNALS, "novacron.vm.storage import"))
    if not (imports or (ACCESS.search(source) and HOLDER.search(source))):
        return []  # Most files are spared the parser.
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
    assert all(map(disk_paths, ways))


def test_the_search_uses_names_that_exist() -> None:
    assert not DISK_PATHS - {*dir(Pool), *Pool.__annotations__, *dir(PoolDriver)}
    assert all(map(find_spec, STORAGE_INTERNALS))
    assert {"get", "driver_for"} <= {*dir(Pools), *dir(drivers)}


def test_orchestration_handles_no_disk_path() -> None:
    found = [
        f"{path}:{line}"
        for path, source in product_sources().items()
        if path.parts[1] == "orchestration" and "/".join(path.parts[2:]) not in REPORT_DIRECTORIES
        for line in disk_paths(source)
    ]
    assert found == []


def questions_about_the_kind(source: str, module: str) -> list[int]:
    """The lines by which *module* could tell the drivers apart, other than by capabilities."""
    own = {name for name, package in PACKAGES.items() if _is_in(module, package)}
    known = own | {name for package, name in ADMINISTRATORS.items() if _is_in(module, package)}
    known |= {BUILDS_ON[name] for name in own & BUILDS_ON.keys()}
    hidden = [package for name, package in PACKAGES.items() if name not in known]
    hidden += [] if module in DISPATCHERS else ["novacron.vm.storage.registry"]
    lines = set()
    for parent in ast.walk(ast.parse(source)) if RELEVANT.search(source) else ():
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.Import | ast.ImportFrom):
                if any(_is_in(name, one) for name in _imported(node, module) for one in hidden):
                    lines.add(node.lineno)
            elif not own and module not in OF_OTHER_HOSTS and _asks_for_the_kind(node, parent):
                lines.add(node.lineno)
    return sorted(lines)


def _is_in(module: str, package: str) -> bool:
    return f"{module}.".startswith(f"{package}.")


def _imported(node: ast.Import | ast.ImportFrom, module: str) -> list[str]:
    if isinstance(node, ast.ImportFrom):
        base = resolve_name("." * node.level + (node.module or ""), module.rpartition(".")[0])
        return [f"{base}.{alias.name}" for alias in node.names]
    return [alias.name for alias in node.names]


def _asks_for_the_kind(node: ast.AST, parent: ast.AST) -> bool:
    match node:
        case ast.Compare() | ast.MatchValue() | ast.Call(func=ast.Attribute(attr="startswith")):
            names = "|".join(DRIVERS)
            return bool(
                re.search(rf"'(rbd|lvm)[':]|\.product\b|driver.*'({names})'", ast.unparse(node))
            )
        case ast.Call(func=ast.Name("isinstance" | "issubclass" | "type")):
            return bool(re.search(r"driver|(Driver|Trash)\)$", ast.unparse(node)))
        case ast.Attribute(attr="driver_name"):  # It may be shown, and looked up.
            is_lookup = isinstance(parent, ast.Call) and ast.unparse(parent.func) == "load_driver"
            return not (is_lookup or isinstance(parent, ast.Dict | ast.keyword))
        case ast.Attribute(attr="server"):  # A database's pool of connections has one too.
            return bool(re.search(r"(?<!store\.)\bpool$|pools\.get\(", ast.unparse(node.value)))
        case ast.Attribute(attr="driver_state"):
            return True
    return False


def _module_of(path: Path) -> str:
    return ".".join(path.with_suffix("").parts)


@pytest.mark.parametrize(
    "line",
    [
        "if pool.server is None: ...",
        "self._pools.get(name).server.space()",
        "pool.driver_state.call('space')",
        "if pool.driver_name != 'directory': ...",
        "kind = pool.driver_name",
        "SPECIAL[pool.driver_name]",
        "view['driver'] == 'directory'",
        "kind in ('rbd', 'other')",
        "kind == 'lvm'",
        "from novacron.vm.storage.lvm.group import group_of",
        "pool.product == 'Ceph'",
        "pool.location.startswith('rbd:')",
        "isinstance(driver, Special)",
        "isinstance(one, DirectoryTrash)",
        "type(driver_for(pools, name))",
        "from novacron.vm.storage.rbd.server import server_of",
        "from novacron.vm.storage import directory",
        "from .storage.directory import chains",
        "import novacron.vm.storage.rbd.index",
        "from novacron.vm.storage.registry import load_driver",
    ],
)
def test_the_search_finds_each_question_about_the_kind(line: str) -> None:
    assert questions_about_the_kind(line, "novacron.vm.hypervisor") == [1]


def test_a_driver_and_its_feature_know_only_that_driver() -> None:
    source = "\n".join(f"import {PACKAGES[name]}.driver" for name in ("rbd", "directory"))
    source += "\npool.driver_state"
    assert questions_about_the_kind(source, "novacron.vm.storage.rbd.server") == [2]
    assert questions_about_the_kind(source, "novacron.orchestration.storage.ceph.pools") == [2, 3]
    assert not hasattr(Pool, "server")
    assert {"driver_name", "driver_state", "product"} <= set(Pool._fields)


@pytest.mark.slow
def test_no_code_outside_a_driver_asks_which_kind_of_pool_it_has() -> None:
    found = [
        f"{path}:{line}"
        for path, source in product_sources().items()
        for line in questions_about_the_kind(source, _module_of(path))
    ]
    assert found == []
