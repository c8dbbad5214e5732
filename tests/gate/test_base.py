"""Only a full run that has passed moves the base, also one that went in parts."""

import subprocess

import pytest

from tests.gate import checks
from tests.gate.base import BASE, PROGRESS, Checkout, Progress

CHECKS = ["lint", "tests/vm/test_a.py", "tests/vmx/test_b.py"]
LINT, A, B = CHECKS


def git(checkout, *arguments):
    identity = "-c", "user.name=Test", "-c", "user.email=test@example.org"
    subprocess.run(["git", *identity, *arguments], cwd=checkout.root, check=True)


def commit(checkout, **files):
    for name, text in files.items():
        (checkout.root / name).write_text(text)
    git(checkout, "add", "--all")
    git(checkout, "commit", "--quiet", "--allow-empty", "--no-gpg-sign", "--message=Change")
    return checkout.head()


@pytest.fixture
def checkout(tmp_path):
    checkout = Checkout(tmp_path)
    git(checkout, "init", "--quiet")
    (tmp_path / ".ci").mkdir()
    commit(checkout, **{".gitignore": ".lab/\n", "one": "1", "two": "2"})
    return checkout


def run_part(checkout, passed=(), failed=()):
    progress = Progress(checkout)
    progress.record(passed, failed, dict.fromkeys(CHECKS, len(passed)))
    return progress.move_base(CHECKS)


def test_the_base_moves_when_the_last_part_has_passed(checkout):
    assert run_part(checkout, [LINT, A]) is None
    assert checkout.base() is None
    assert list(checks.of_parts(CHECKS, ["rest"], Progress(checkout).passed)) == [B]
    assert run_part(checkout, [B]) == checkout.head() == checkout.base()
    assert checkout.costs() == {LINT: 2, A: 2, B: 1}
    commit(checkout)
    assert checkout.changed_since(checkout.base()) == set()
    assert run_part(checkout, [B]) is None, "the next full run begins anew"


def publish(checkout, passed=(), failed=()):
    run_part(checkout, passed, failed)
    Progress(checkout).publish_parts(CHECKS)
    commit(checkout)
    (checkout.root / PROGRESS).unlink()  # as in another clone
    return set(checkout.parts())


def test_a_published_part_holds_until_it_fails(checkout):
    for test in A, B:
        (checkout.root / test).parent.mkdir(parents=True)
    first = commit(checkout, **{A: "", B: ""})
    assert publish(checkout, [LINT, A]) == {A}
    assert (checkout.changed_since(first), checkout.base()) == (set(), None)
    assert publish(checkout, [B]) == {A, B}
    assert checkout.costs() == {LINT: 2, A: 2, B: 1}
    commit(checkout, **{A: "edited"})
    assert checkout.changed_since_parts() == {A: {A}, B: {A}}
    assert publish(checkout, [A], failed=[B]) == {A}
    assert run_part(checkout, CHECKS)
    assert not checkout.parts()


def test_another_clone_continues_from_the_published_parts(checkout):
    first = checkout.head()
    publish(checkout, [LINT, A])
    commit(checkout, one="changed")
    assert list(checks.of_parts(CHECKS, ["rest"], Progress(checkout).passed)) == [LINT, B]
    assert run_part(checkout, [LINT, B]) == first
    assert checkout.costs().keys() == set(CHECKS)


def test_a_failed_check_does_not_pass_by_running_again(checkout):
    assert run_part(checkout, [LINT, A], failed=[B]) is None
    assert run_part(checkout, CHECKS) is None
    Progress(checkout).publish_parts(CHECKS)
    commit(checkout)
    assert run_part(checkout, CHECKS) is None


def test_a_fix_between_the_parts_still_counts_as_a_change(checkout):
    first = checkout.head()
    run_part(checkout, [LINT, A], failed=[B])
    commit(checkout, one="fixed")
    assert run_part(checkout, [B]) == first
    assert checkout.changed_since(first) == {"one"}
    assert checkout.parts() == {B: checkout.head()}


def test_a_later_failure_withdraws_a_pass(checkout):
    run_part(checkout, [LINT, A])
    commit(checkout, one="broken")
    assert run_part(checkout, [B], failed=[A]) is None


def test_a_checkout_that_is_edited_during_the_run_does_not_move_the_base(checkout):
    progress = Progress(checkout)
    (checkout.root / "one").write_text("edited")
    progress.record(CHECKS, (), {})
    assert progress.move_base(CHECKS) is None
    assert not Progress(checkout).counts()


def test_a_pass_at_an_abandoned_commit_does_not_count(checkout):
    commit(checkout, one="abandoned")
    run_part(checkout, [LINT, A])
    git(checkout, "reset", "--quiet", "--hard", "HEAD~")
    assert run_part(checkout, [B]) is None


def test_the_parts_begin_anew_when_tests_move_between_the_suites(checkout):
    run_part(checkout, [LINT, A])
    (checkout.root / "tests").mkdir()
    commit(checkout, **{"tests/suites.toml": ""})
    assert run_part(checkout, [B]) is None


@pytest.mark.parametrize(
    ("slow", "main", "counts"),
    [
        (["a"], ["vm/test_a.py::test_x", "a/y"], True),
        (["a"], [], False),
        (["a", "vm"], ["vm/test_a.py::test_x"], False),
        (["a", "vm/test_a.py"], ["vm/test_a.py::test_x"], False),
        (["a", "v", "vm/test_c.py"], ["vm/test_a.py::test_x"], True),
    ],
)
def test_a_published_part_counts_until_tests_of_its_file_become_slow(checkout, slow, main, counts):
    def suites(slow, main):
        return {"tests/suites.toml": f"slow_paths = {slow}\n[main_paths]\none = {main}\n"}

    (checkout.root / "tests").mkdir()
    commit(checkout, **suites(["a"], ["vm/test_a.py::test_x"]))
    progress = Progress(checkout)
    progress.record([A], (), {})
    progress.publish_parts(CHECKS)
    commit(checkout, **suites(slow, main))
    assert (A in checkout.parts()) == counts


def test_a_change_includes_renamed_reverted_and_uncommitted_files(checkout):
    base = commit(checkout, three="3", four="4")
    commit(checkout, one="between")
    git(checkout, "mv", "two", "renamed")
    commit(checkout, one="1")
    (checkout.root / "three").write_text("edited")
    (checkout.root / "new file").write_text("")
    assert checkout.changed_since(base) == {"one", "two", "renamed", "three", "new file"}


@pytest.mark.parametrize("text", ["", "0" * 40, "# only a comment\n", "HEAD", "--help"])
def test_a_base_that_is_no_commit_of_this_history_is_none(checkout, text):
    (checkout.root / BASE).write_text(text)
    assert checkout.base() is None


def test_a_part_is_a_check_or_a_directory():
    assert list(checks.of_parts(CHECKS, ["tests/vm/", "lint"], {})) == [A, LINT]
    with pytest.raises(checks.UnknownPartError, match="tests/v:"):
        checks.of_parts(CHECKS, ["tests/v"], {})


def test_a_file_has_waited_since_its_part_or_else_since_the_base(checkout):
    base = checkout.head()
    commit(checkout, one="changed")
    progress = Progress(checkout)
    progress.record([A], [], {})
    progress.publish_parts(CHECKS)
    commit(checkout)
    assert checkout.commits_since_passed([A, B], base) == {A: 1, B: 2}
