"""Rules that no linter knows, held for every source file."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.architecture.tree import ROOT, files, mentions, product_sources, python_files, text_of

FORBIDDEN_NAMES = {"utils", "util", "helpers", "helper", "common", "manager", "misc"}

# Spelled apart, so that this file does not trip over itself.
# Each text has the pattern in which it counts. Only files with the text are searched for that.
UNFINISHED = {
    **dict.fromkeys(["TO" + "DO", "FIX" + "ME", "X" + "XX", "HA" + "CK"], r"\b{}\b"),
    **dict.fromkeys(["NotImplemented" + "Error", "not yet " + "implemented"], "{}"),
}
FOREIGN = {
    **dict.fromkeys(["/wo" + "rk/", "/fa" + "rm/"], r"(?<![\w.]){}\w"),
    **dict.fromkeys(["/ro" + "ot/", "/ho" + "me/"], r"(?<![\w.]){}(?!\.\.\.)\w+/"),
    **dict.fromkeys(
        [f"{name}.org" for name in ("pypi", "pythonhosted", "deb.debian", "npmjs")], "{}"
    ),
}

# Calls that stop the event loop, and where one stands in a worker thread or before Trio runs.
BLOCKING = {
    "time.sleep",
    "os.system",
    "os.popen",
    "subprocess.run",
    "subprocess.call",
    "subprocess.check_call",
    "subprocess.check_output",
    "subprocess.Popen",
    "socket.create_connection",
    "socket.getaddrinfo",
    "socket.gethostbyname",
    "socket.getfqdn",
    "urllib.request.urlopen",
    "requests.get",
    "requests.post",
    "input",
    "asyncio.run",
}
BLOCKING_MODULES = {name.rsplit(".", up)[0] for name in BLOCKING if "." in name for up in (1, 2)}
MAY_BLOCK = {
    *(f"{name}(" for name in BLOCKING),
    *(form.format(name) for name in BLOCKING_MODULES for form in ("from {} import", "{} as ")),
}
"""A call is either spelled out, or its name comes from one of these imports."""
IN_A_WORKER = "runs in a worker thread, as its caller's docstring says"
IN_THE_SERVICE = "the network service has no event loop; the node calls it in a worker thread"
IN_THE_LVM_SERVICE = "the LVM service has no event loop"
ALLOWED_BLOCKING = {
    ("novacron/vm/storage/lvm/service/commands.py", "subprocess.Popen"): IN_THE_LVM_SERVICE,
    ("novacron/vm/storage/lvm/service/locks.py", "time.sleep"): IN_THE_LVM_SERVICE,
    ("novacron/vm/storage/lvm/service/reservation_commands.py", "time.sleep"): IN_THE_LVM_SERVICE,
    ("novacron/vm/storage/lvm/service/reservations.py", "time.sleep"): IN_THE_LVM_SERVICE,
    ("novacron/vm/storage/lvm/service/search.py", "time.sleep"): IN_THE_LVM_SERVICE,
    ("novacron/orchestration/networks/underlay.py", "socket.getaddrinfo"): IN_A_WORKER,
    ("novacron/vm/networks/kernel/commands.py", "subprocess.run"): IN_THE_SERVICE,
    ("novacron/vm/networks/kernel/dnsmasq.py", "subprocess.Popen"): IN_THE_SERVICE,
    ("novacron/vm/networks/kernel/dnsmasq.py", "time.sleep"): IN_THE_SERVICE,
    ("novacron/vm/networks/kernel/packet_trace.py", "subprocess.Popen"): IN_THE_SERVICE,
    ("novacron/vm/backups/serving/files.py", "time.sleep"): "a process without event loop",
    ("novacron/vm/sftp.py", "subprocess.Popen"): "a process without event loop",
    ("novacron/vm/privileged/own_service.py", "subprocess.run"): "a shell that returns at once",
    ("novacron/environment/ports.py", "socket.getaddrinfo"): "numeric, or in a worker thread",
    ("novacron/database/sqlite/connection.py", "time.sleep"): IN_A_WORKER,
    ("novacron/database/postgresql/migrate.py", "time.sleep"): IN_A_WORKER,
    ("novacron/egress/outbound.py", "socket.create_connection"): IN_A_WORKER,
    ("novacron/security/storage.py", "time.sleep"): IN_A_WORKER,
    ("novacron/security/keys/pkcs11.py", "subprocess.Popen"): IN_A_WORKER,
    ("novacron/cluster/state/voters/process.py", "subprocess.Popen"): IN_A_WORKER,
    ("novacron/cli/node/doctor_offline.py", "subprocess.run"): "a command, without event loop",
    ("novacron/cluster/state/voters/eligibility.py", "subprocess.run"): IN_A_WORKER,
    ("novacron/security/keys/pkcs11.py", "time.sleep"): IN_A_WORKER,
    ("novacron/cli/cluster/addresses.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/cluster/shutdown.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/people/device_flow.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/task_progress.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/follower.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/backups/files/disks.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/declarative/cluster.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/declarative/command.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/declarative/unplanned_quota.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/vm/access.py", "time.sleep"): "a command has no event loop",
    (
        "novacron/cluster/trust/authority_client.py",
        "socket.create_connection",
    ): "a command has no event loop",
    ("novacron/cli/security/rotation.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/node/events.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/node/logs.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/cluster/setup.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/cluster/maintain/rollout.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/cluster/maintain/waiting.py", "time.sleep"): "a command has no event loop",
    (
        "novacron/cli/cluster/maintain/host_command.py",
        "subprocess.call",
    ): "a command has no event loop",
    ("novacron/cli/systemd_service.py", "subprocess.run"): "a command has no event loop",
    (
        "novacron/cluster/trust/host_settings.py",
        "socket.getaddrinfo",
    ): "a command has no event loop",
    ("novacron/cli/security/token.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/watch.py", "time.sleep"): "a command has no event loop",
    ("novacron/cli/sites/protection.py", "time.sleep"): "a command has no event loop",
}


def _dotted(node: ast.expr) -> str:
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return f"{_dotted(node.value)}.{node.attr}"
    return ""


def _imported_names(tree: ast.AST) -> dict[str, str]:
    """Local name to what it stands for, for ``import a as b`` and ``from a import b``."""
    names = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            for alias in node.names:
                if alias.asname:
                    names[alias.asname] = alias.name
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            for alias in node.names:
                names[alias.asname or alias.name] = f"{node.module}.{alias.name}"
    return names


def blocking_calls(source: str) -> list[tuple[int, str]]:
    """Line and dotted name of each call in *source* that would stop the event loop."""
    if not mentions(source, MAY_BLOCK):  # Most files are spared the parser.
        return []
    tree = ast.parse(source)
    names = _imported_names(tree)
    found = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            head, _, rest = _dotted(node.func).partition(".")
            name = names.get(head, head) + (f".{rest}" if rest else "")
            if name in BLOCKING:
                found.append((node.lineno, name))
    return found


def test_a_blocking_call_is_seen_under_any_name() -> None:
    source = "import time as t\nfrom subprocess import run as go\nt.sleep(1)\ngo([])\ntrio.sleep(1)"
    assert blocking_calls(source) == [(3, "time.sleep"), (4, "subprocess.run")]
    for source in (
        "import urllib.request; urllib.request.urlopen(url)",
        "import os, urllib.request as web; web.urlopen(url)",
        "from urllib import request; request.urlopen(url)",
        "from urllib.request import urlopen; urlopen(url)",
    ):
        assert blocking_calls(source) == [(1, "urllib.request.urlopen")]


def test_nothing_in_the_node_stops_the_event_loop() -> None:
    found = {
        (str(path), name): line
        for path, source in product_sources().items()
        for line, name in blocking_calls(source)
    }
    unexplained = {where: line for where, line in found.items() if where not in ALLOWED_BLOCKING}
    assert not unexplained
    assert not set(ALLOWED_BLOCKING) - set(found), "an exception nobody needs any more"


def test_modules_are_named_after_what_they_hold() -> None:
    assert not [
        str(path)
        for path in python_files()
        if FORBIDDEN_NAMES & {path.stem, *path.parent.parts, *path.stem.split("_")}
    ]


def _lines_with(marks: dict[str, str], text: str) -> list[str]:
    return [
        f"{number}: {line.strip()[:120]}"
        for mark, pattern in marks.items()
        if mark in text
        for number, line in enumerate(text.splitlines(), 1)
        if mark in line and re.search(pattern.format(re.escape(mark)), line)
    ]


def _lines_matching(marks: dict[str, str], paths: list[Path]) -> list[str]:
    return [f"{path}:{line}" for path in paths for line in _lines_with(marks, text_of(path) or "")]


def test_nothing_is_left_unfinished() -> None:
    written_here = [path for path in files() if path.suffix not in {".lock", ".sum"}]
    assert not _lines_matching(UNFINISHED, written_here)


def test_no_file_names_a_machine_or_a_package_registry() -> None:
    assert not _lines_matching(FOREIGN, list(files()))


@pytest.mark.parametrize(
    ("line", "caught"),
    [
        ("see " + "/wo" + "rk/main/x", True),
        ("open('/ho" + "me/somebody/x')", True),
        ("under /var/lib/novacron", False),
        ("https://docs.python.org/3/library/ssl.html", False),
        ("the docs/home/page", False),
    ],
)
def test_the_search_finds_only_paths_of_a_particular_machine(line: str, caught: bool) -> None:
    assert bool(_lines_with(FOREIGN, line)) is caught


def test_only_the_native_package_imports_the_compiled_module() -> None:
    importers = set()
    for path, source in product_sources().items():
        if path.parent == Path("novacron/_native") or "_nc" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.ImportFrom):
                module = node.module or ""
                names = {module, *(f"{module}.{alias.name}" for alias in node.names)}
            elif isinstance(node, ast.Import):
                names = {alias.name for alias in node.names}
            else:
                continue
            if any(name.startswith("novacron._native._nc") for name in names):
                importers.add(str(path))
    assert not importers


MIRRORS_NO_PACKAGE = {
    "architecture",
    "contracts",
    "directories",
    "integration",
    "integrations",
    "compat",
    "chaos",
    "trials",
    "model",
    "simulation",
    "lab",
    "packaging",
    "bench",
    "suites",
    "guest",
    "guides",
    "host",
    "native",
    "configs",
    "vectors",
}
TESTED_ELSEWHERE = {
    "cli/storage": "cli/vm",
    "cluster/tokens": "api/test_cluster_tokens.py",
    "database/migrations/versions": "database/test_migrations.py",
    "monitoring/alerts": "monitoring/test_rules.py",
    "orchestration/frame/records": "orchestration/sites",
    "orchestration/vms/trash": "orchestration/storage/test_trash.py",
    "vm/backups/serving": "vm/backups/test_disk_server.py",
    "vm/passthrough": "orchestration/vms/test_pci_passthrough.py",
    "vm/privileged": "vm/networks/test_host_service.py",
}


def _folders(top: str) -> set[Path]:
    """The folders below *top* that hold Python, at any depth, relative to it."""
    found = {folder for path in python_files(top) for folder in path.relative_to(top).parents}
    return found - {Path()}


def test_every_test_directory_mirrors_something() -> None:
    modules = {path.relative_to("novacron").with_suffix("") for path in python_files("novacron")}
    mirrors = {folder for folder in _folders("tests") if folder.parts[0] not in MIRRORS_NO_PACKAGE}
    assert not mirrors - _folders("novacron") - modules


def test_every_package_has_a_test_directory_or_file_of_its_name() -> None:
    without = {
        str(package)
        for package in _folders("novacron") - _folders("tests")
        if Path("tests", package.with_name(f"test_{package.name}.py")) not in files()
    }
    assert without == set(TESTED_ELSEWHERE)
    assert not [path for path in TESTED_ELSEWHERE.values() if not (ROOT / "tests" / path).exists()]
