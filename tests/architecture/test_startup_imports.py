"""What a boot and an everyday command may not import: imports are most of their time."""

from __future__ import annotations

import functools
import json
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from bench.boot.floor import filter_third_party
from bench.boot.serving import store_vm
from novacron.data_directory import DataDirectory
from tests.architecture.tree import ROOT
from tests.integration.node_process import NodeProcess, boot_once
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

BOOT_LIBRARIES = {
    *("trio", "attr", "attrs", "idna", "outcome", "sniffio", "sortedcontainers", "exceptiongroup"),
    *("pydantic", "pydantic_core", "annotated_types", "typing_extensions", "typing_inspection"),
    *("h11", "msgpack", "cachetools", "_cffi_backend", "psutil"),
}
NOT_AT_BOOT = (
    *("asyncio", "difflib", "http.client", "multiprocessing", "tarfile", "xml", "novacron.cli"),
    *("importlib.metadata", "novacron.dwcp.pba"),
    *("novacron.api.operations.requests", "novacron.orchestration.frame.requests"),
    *("novacron.vm.backups", "novacron.vm.foreign", "novacron.vm.storage.rbd.client"),
    *("novacron.vm.storage.directory.driver", "novacron.vm.storage.transfer"),
    *("novacron.api.logins", "novacron.api.operations.login_requests"),
    *("novacron.api.grpc", "novacron.api.websocket", "novacron.cluster.state.etcd"),
    *("novacron._native.pages", "novacron.dwcp.guest_memory", "novacron.dwcp.amst.links.v1"),
    "novacron.security.pki.api_certificate",
)
PACKAGES_AT_BOOT = {"frame", "host", "vms", "vms.metrics", "vms.trash"}
"""Of all other packages of orchestration, a single node imports only the component."""
NOT_AT_A_MEMBERS_BOOT = (
    *("novacron.orchestration.migration.source", "novacron.orchestration.scheduler.service"),
    *("novacron.orchestration.checks.doctor.service", "novacron.vm.foreign"),
    *("novacron.vm.storage.rbd.client", "numpy", "yaml"),
)
NOT_IN_A_COMMAND = (
    *("asyncio", "dataclasses", "importlib.metadata", "inspect", "logging", "sqlite3"),
    *("novacron.config.schema", "novacron._native", "novacron.api", "novacron.boot"),
    *("novacron.dwcp", "novacron.orchestration", "novacron.security", "novacron.vm.qemu"),
)
ARGPARSE = "import argparse; argparse.ArgumentParser()"
"""Since Python 3.14 it loads dataclasses and inspect, for its colours."""
COMMAND = """
import json, sys
from novacron.cli import main
status = main()
print(json.dumps(sorted(sys.modules)), file=sys.stderr)
sys.exit(status)
"""


def below(modules: Iterable[str], packages: Iterable[str]) -> list[str]:
    prefixes = tuple(f"{package}." for package in packages)
    return [name for name in modules if f"{name}.".startswith(prefixes)]


@functools.cache
def loaded_by(code: str) -> set[str]:
    program = f"{code}; import sys; print(*sys.modules)"
    return {
        *subprocess.check_output([sys.executable, "-c", program], text=True, timeout=300).split()
    }


def libraries(modules: list[str]) -> set[str]:
    """The third-party packages among *modules*, but for those that every interpreter loads."""
    bare = loaded_by("pass")
    return {name.partition(".")[0] for name in filter_third_party(modules) if name not in bare}


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The directory of a node that runs again and has a stopped VM, with its data and its file."""
    root = tmp_path_factory.mktemp("imports")
    (root / "node.json").write_text(json.dumps({"system": {"data_dir": str(root / "data")}}))
    store_vm(root / "data")
    options = ("--config", str(root / "node.json"), "--modules", str(root / "modules.json"))
    with NodeProcess(root / "data", *options, fresh=True) as node:
        node.wait_ready()
        wait_until((root / "modules.json").exists)
        yield root


def test_a_boot_leaves_unused_features_and_heavy_libraries_for_later(place: Path) -> None:
    modules = json.loads((place / "modules.json").read_bytes())
    assert {"trio", "pydantic"} <= libraries(modules) <= BOOT_LIBRARIES
    assert below(modules, NOT_AT_BOOT) == []
    paths = [Path(*name.split(".")) for name in below(modules, ["novacron.orchestration"])]
    files = [path for path in paths if path.name != "component" and not (ROOT / path).is_dir()]
    # feature.py stands outside of all packages.
    assert {".".join(path.parent.parts[2:]) for path in files} - {""} == PACKAGES_AT_BOOT


def test_a_node_with_a_cluster_state_leaves_migration_and_the_scheduler_for_later(
    tmp_path: Path,
) -> None:
    boot_once(tmp_path / "data")
    DataDirectory(tmp_path / "data").state.mkdir()
    boot_once(tmp_path / "data", "--modules", str(tmp_path / "modules.json"), fresh=True)
    modules = json.loads((tmp_path / "modules.json").read_bytes())
    assert "novacron.orchestration.fence.wiring" in modules
    assert below(modules, NOT_AT_A_MEMBERS_BOOT) == []


@pytest.mark.parametrize(
    ("command", "option", "name"),
    [
        ("vm list", "--data-dir", "data"),
        ("vm list", "--config", "node.json"),
        ("image list", "--data-dir", "data"),
        ("network list", "--data-dir", "data"),
        ("task list", "--data-dir", "data"),
        ("nodes", "--data-dir", "data"),
        ("status", "--data-dir", "data"),
    ],
)
def test_a_command_needs_no_library_and_no_schema(
    place: Path, command: str, option: str, name: str
) -> None:
    arguments = [sys.executable, "-c", COMMAND, *command.split(), option, str(place / name)]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=300, check=False)
    modules = json.loads(done.stderr.splitlines()[-1])
    # On an overloaded host the call may time out; by then, all is imported.
    assert "http.client" in modules, done.stderr
    assert libraries(modules) == set()
    assert {*below(modules, NOT_IN_A_COMMAND)} - loaded_by(ARGPARSE) == set()
