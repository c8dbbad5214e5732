"""A change chooses the slow tests that can notice it, and leaves out the others."""

import tomllib
from pathlib import Path

import pytest

from tests.gate import checks
from tests.gate.base import Checkout
from tests.gate.selection import TABLE, Selection

ROOT = Path(__file__).resolve().parents[2]

SAMPLE = {
    TABLE: """
        traced = ["novacron/", "tests/", "docs/", "configs/", "native/fuzz/"]
        unused = [".ci/"]
        native = ["native/"]
        plugins = ["tests/plugin.py"]
        wiring = ["novacron/node.py", "tests/real_node.py"]
        names_every_feature = "^operations$"
        reads."tests/test_package" = ["configs/"]
        features.backups = { source = ["backups/"], words = "backup" }
        features.sites = { source = ["sites/"], words = "site" }
    """,
    "novacron/__main__.py": "import novacron.node",
    "novacron/node.py": "from novacron import wire, backups, sites",
    "novacron/wire.py": "import logging\nlog = logging.getLogger('novacron.node')",
    "novacron/backups/__init__.py": "from . import restic",
    "novacron/backups/restic.py": "def run():\n  from novacron.gone import x",
    "novacron/backups/page/view.js": "",
    "novacron/sites/__init__.py": "from novacron.backups.restic import run\nimport_module(f'novacron.late.{x}')",
    "novacron/late/rounds.py": "",
    "docs/guide.md": "No site.\n\n$ novacron backup create\n",
    "tests/plugin.py": "",
    "tests/conftest.py": "import tests.leaks",
    "tests/leaks.py": "",
    "tests/real_node.py": "import novacron.node\nNAMES = 'backups', 'sites'",
    "tests/steps.py": "import tests.real_node\ndef go(node): node.backup()",
    "tests/wire/conftest.py": "",
    "tests/wire/frames/one.bin": "",
    "tests/wire/child.py": "",
    "tests/wire/test_wire.py": "import novacron.wire\nCHILD = 'child.py'",
    "tests/test_boot.py": '"""No backup."""\nimport tests.real_node  # and no site',
    "tests/test_by_helper.py": "import tests.steps",
    "tests/test_by_command.py": "run('novacron status', 'docs/guide.md')",
    "tests/test_site.py": "run(python, '-m', 'novacron')",
    "tests/test_table.py": "import novacron.node\nlist(OPERATIONS)",
    "tests/test_package.py": "",
}
NODES = {"boot", "by_helper", "by_command", "site", "table"}
ALL = {*NODES, "wire", "package"}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("novacron/wire.py", {*NODES, "wire"}),
        ("novacron/node.py", NODES),
        ("novacron/backups/restic.py", {"by_helper", "by_command", "site", "table"}),
        ("novacron/backups/page/view.js", {"by_helper", "by_command", "site", "table"}),
        ("novacron/gone.py", {"by_helper", "by_command", "site", "table"}),
        ("novacron/sites/__init__.py", {"site", "table"}),
        ("novacron/late/rounds.py", {"site", "table"}),
        ("tests/test_boot.py", {"boot"}),
        ("tests/real_node.py", {"boot", "by_helper"}),
        ("tests/wire/conftest.py", {"wire"}),
        ("tests/wire/child.py", {"wire"}),
        ("tests/wire/frames/one.bin", {"wire"}),
        ("tests/conftest.py", ALL),
        ("tests/leaks.py", ALL),
        ("tests/plugin.py", ALL),
        ("docs/guide.md", {"by_command"}),
        ("docs/other.md", set()),
        ("configs/unit", {"package"}),
        ("requirements.lock", ALL),
        ("native/src/frame.c", {*ALL, "native"}),
        ("native/fuzz/frame.c", {"native"}),
        (".ci/run", set()),
    ],
)
def test_a_change_chooses_the_checks_that_reach_it(tmp_path, changed, expected):
    for name, text in SAMPLE.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    selection = Selection(tmp_path, SAMPLE, [changed])
    tests = set(checks.all_checks(SAMPLE)) - {*checks.WHOLE}
    chosen, _ = checks.for_change(selection, {}, dict.fromkeys(tests, 1))
    names = {Path(check).stem.removeprefix("test_") for check in chosen}
    assert names == {"lint", "provider", "quick", "qemu10", "hosts", *expected}


def test_the_table_names_only_what_exists():
    table, files = tomllib.loads((ROOT / TABLE).read_text()), Checkout(ROOT).files()
    starts = [
        *(path for key in ("traced", "unused", "native", "wiring") for path in table[key]),
        *(path for test, paths in table["reads"].items() for path in (test, *paths)),
        *(f"novacron/{path}" for one in table["features"].values() for path in one["source"]),
    ]
    assert not [start for start in starts if not any(file.startswith(start) for file in files)]
    options = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]
    plugins = {word for word in options["addopts"].split() if word.startswith("tests.")}
    assert {f"{name.replace('.', '/')}.py" for name in plugins} == set(table["plugins"])
