"""The checks of a release, and the record of those that have passed."""

import subprocess

import pytest

from tests.suites import release
from tests.suites.results import Results
from tests.suites.stages import Stages
from tests.suites.table import RELEASE, Table

CHECKS = [
    release.Check("lab", "good", ["true"]),
    release.Check("lab", "bad", ["false"]),
    release.Check("soak", "later", ["true"]),
]


def commit(root):
    author = "-c", "user.name=test", "-c", "user.email=test@example.org"
    for command in ("init",), ("add", "."), (*author, "commit", "--allow-empty", "-m", "change"):
        subprocess.run(["git", *command], cwd=root, check=True, capture_output=True)


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / ".gitignore").write_text(".lab/\n")
    commit(tmp_path)
    return tmp_path


def test_every_file_of_the_set_is_a_check_and_earlier_sets_run_again_larger():
    table = Table.read()
    parts = {check.name: check.part for check in release.all_checks(table)}
    assert {file for file in table.files() if table.set_of(file) == RELEASE} <= parts.keys()
    assert set(parts.values()) == set(release.PARTS)
    assert parts["tests/host/test_one_host.py"] == "matrix"
    assert parts["tests/model/sites/test_faults.py"] == "models"
    assert parts["tests/integration/test_kill.py"] == "soak"
    assert "tests/test_durable.py" not in parts


def test_a_file_that_boots_its_own_kernel_does_not_run_inside_another():
    commands = {check.name: check.command for check in release.all_checks(Table.read())}
    assert "test-lab" in commands["tests/lab/guest/test_rxe.py"]
    assert "test-lab" not in commands["tests/guest/disk_pauses_kvm.py"]


def test_a_folder_chooses_its_files_and_not_its_namesakes():
    check = release.Check("lab", "tests/lab/guest/test_rxe.py", [])
    assert all(map(check.is_chosen_by, ["lab", "tests/lab/", "tests/lab/guest/test_rxe.py"]))
    assert not any(map(check.is_chosen_by, ["soak", "tests/la"]))


def test_parts_add_up_and_what_has_not_passed_is_listed(checkout, capsys):
    for check in CHECKS[:2]:
        release.run_checks(Stages(), [check], Results(checkout))
    capsys.readouterr()
    release.report(CHECKS, Results(checkout))
    count, *left = capsys.readouterr().out.strip().splitlines()
    assert count.startswith("1 of 3 ")
    assert [line.split() for line in left] == [
        ["FAILED", "lab", "bad"],
        ["not", "run", "soak", "later"],
    ]


def test_results_do_not_hold_for_the_next_commit(checkout):
    results = Results(checkout)
    results.record("good", passed=True)
    commit(checkout)
    results.record("during the commit", passed=True)
    assert Results(checkout).passed == {}


def test_results_do_not_hold_for_uncommitted_changes(checkout):
    Results(checkout).record("good", passed=True)
    (checkout / "fix.py").touch()
    changed = Results(checkout)
    changed.record("bad", passed=True)
    assert changed.passed == {}
    (checkout / "fix.py").unlink()
    assert Results(checkout).passed == {"good": True}
