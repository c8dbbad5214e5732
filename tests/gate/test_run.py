"""`.ci/run` in a small checkout, whose Makefile runs pytest or only notes its targets."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.gate import budget
from tests.gate.base import BASE, COSTS, Checkout
from tests.gate.test_base import commit, git

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
COPIED = ".ci/run", "tests/costs.py", "tests/outcomes.py", "tests/suites.py"

TEST_TARGETS = {"test", "test-qemu10", "test-host"}
NOTE = "\t@echo $@ >>$$NOTES; test ! -e $$NOTES.$@\n"
SAMPLE = {
    ".gitignore": ".lab/\n.venv/\n__pycache__/\n",
    "Makefile": f"develop lab lint provider lint-provider test test-qemu10 test-host test-lab simulate:\n{NOTE}"
    "test-slow:\n\t@.venv/bin/python -m pytest -q -n 1 --suite slow $(OPTIONS)\n",
    "native/tests/Makefile": f"sanitize thread:\n{NOTE}",
    "native/fuzz/Makefile": f"fuzz:\n{NOTE}",
    "pytest.ini": "[pytest]\ntestpaths = tests\naddopts = -p no:cacheprovider -p xdist.plugin "
    "-p tests.costs -p tests.outcomes -p tests.suites\n",
    "tests/__init__.py": "",
    "tests/install-packages": "#!/bin/sh\n",
    "tests/host/builds.py": "",
    "tests/suites.toml": "slow_paths = ['test_a.py', 'test_b.py']\nmain_paths = {}\n",
    "tests/test_a.py": "def test_a(): pass\n",
    "tests/test_b.py": "def test_b(): pass\ndef test_fault(): assert False\n",
    "tests/test_quick.py": "def test_quick(): pass\n",
    ".venv/bin/python": f'#!/bin/sh\nexec {sys.executable} "$@"\n',
}


@pytest.fixture
def checkout(tmp_path):
    root = tmp_path / "checkout"
    shutil.copytree(
        ROOT / "tests/gate", root / "tests/gate", ignore=shutil.ignore_patterns("test_*")
    )
    for name, text in (SAMPLE | {name: (ROOT / name).read_text() for name in COPIED}).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    checkout = Checkout(root)
    git(checkout, "init", "--quiet")
    commit(checkout)
    return checkout


def gate(checkout, *arguments):
    """Return the exit status, the output and the targets that ran."""
    notes = checkout.root.parent / "notes"
    notes.write_text("")
    environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [checkout.root / ".ci/run", *arguments],
        env={**environment, "NOTES": str(notes), "PYTEST_ADDOPTS": "-k nothing"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    print(done.stdout)
    return done.returncode, done.stdout, set(notes.read_text().split())


def test_a_full_run_goes_on_after_a_fix_and_then_spares_unchanged_tests(checkout):
    first = checkout.head()
    status, output, targets = gate(checkout, "--all")
    assert (status, checkout.base()) == (1, None)
    assert "== FAILED: tests/test_b.py\n" in output
    assert targets >= {"lint", "test", "test-qemu10", "test-host", "sanitize", "thread", "fuzz"}
    assert "simulate" in targets

    commit(checkout, **{"tests/test_b.py": "def test_b(): pass\n"})
    status, output, targets = gate(checkout, "--all", "rest")
    assert (status, checkout.base()) == (0, first)
    assert targets == {"develop", "lab", "provider"}
    assert checkout.costs().keys() == {f"tests/test_{name}.py" for name in ("a", "b", "quick")}

    commit(checkout, **{COSTS: "#\n3 tests/test_a.py\n3 tests/test_b.py\n"})
    status, output, targets = gate(checkout)
    assert (status, checkout.base()) == (0, first)
    assert "test_a.py" not in output
    assert "test_b.py" not in output, "it has passed after its change"

    commit(checkout, **{"tests/test_b.py": "def test_again(): pass\n"})
    status, output, targets = gate(checkout)
    assert status == 0
    assert "  tests/test_b.py\n" in output
    assert "test_a.py" not in output
    assert targets == {"develop", "lab", "provider", "lint", "lint-provider"} | TEST_TARGETS


def test_a_cheap_file_fails_a_plain_run_whose_change_does_not_reach_it(checkout):
    base = checkout.head()
    commit(checkout, **{BASE: base, COSTS: "#\n3 tests/test_a.py\n2 tests/test_b.py\n"})
    status, output, _ = gate(checkout)
    assert status == 1
    assert "== FAILED: tests/test_b.py\n" in output
    assert "test_a.py" not in output


def test_an_affected_test_over_the_budget_is_left_to_the_full_run(checkout):
    base = commit(checkout, **{"tests/test_b.py": "def test_b(): pass\n"})
    costs = f"#\n{budget.SECONDS + 1} tests/test_a.py\n"
    commit(checkout, **{BASE: base, COSTS: costs, "requirements.lock": ""})
    output = gate(checkout, "--list")[1]
    assert "over the budget: 1, " in output
    assert "tests/test_b.py: waited longest" in output
    assert "test_a.py" not in output
    assert "tests/test_a.py: --all" in gate(checkout, "--all", "--list")[1]


@pytest.mark.parametrize(
    "target",
    ["develop", "lint", "lint-provider", "sanitize", "fuzz", "simulate", *sorted(TEST_TARGETS)],
)
def test_a_failed_stage_fails_the_gate_and_keeps_the_base(checkout, target):
    commit(checkout, **{"tests/test_b.py": "def test_b(): pass\n"})
    (checkout.root.parent / f"notes.{target}").touch()
    assert gate(checkout, "--all")[0] == 1
    assert checkout.base() is None


def test_a_test_file_that_cannot_be_imported_fails_the_gate(checkout):
    commit(checkout, **{"tests/test_b.py": "import nothing_of_this_name\n"})
    status, output, _ = gate(checkout, "--all")
    assert status == 1
    assert "== FAILED: tests/test_b.py\n" in output
    assert checkout.base() is None


def test_a_failure_after_the_last_test_passes_no_file(checkout):
    late = "def pytest_sessionfinish(session): session.exitstatus = 3\n"
    commit(checkout, **{"tests/test_b.py": "def test_b(): pass\n", "tests/conftest.py": late})
    assert gate(checkout, "--all")[0] == 1
    assert "tests/test_a.py: rest" in gate(checkout, "--all", "rest", "--list")[1]


def test_a_check_that_passes_only_when_it_is_run_again_fails_the_gate(checkout):
    fault = checkout.root.parent / "notes.lint"
    fault.touch()
    gate(checkout, "--all", "lint")
    fault.unlink()
    assert gate(checkout, "--all", "lint")[0] == 1


def test_an_interruption_keeps_the_failure_of_an_earlier_stage(checkout):
    (checkout.root.parent / "notes.sanitize").touch()
    # The shell's parent is make, whose parent is the gate.
    interrupt = "fuzz:\n\t@kill -INT $$(cut -d' ' -f4 /proc/$$PPID/stat)\n"
    commit(checkout, **{"native/fuzz/Makefile": interrupt})
    assert "== FAILED: native\n" in gate(checkout, "--all", "native")[1]
