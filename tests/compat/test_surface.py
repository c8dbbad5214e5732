"""What a release offered is still there: see README.md for what to do when this fails."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

from novacron.cli import main
from tests.compat.answers import answers
from tests.compat.commands import parses
from tests.compat.difference import differences
from tests.compat.enclosure import skip_without_enclosure
from tests.compat.members import Members
from tests.compat.surface import recorded, today
from tests.compat.vms.answers import vm_answers

CONFIGURATIONS = sorted((Path(__file__).parent / "configurations").iterdir())


def _all_kept(faults: Iterable[str]) -> None:
    """Fails with each of them on a line, which an assertion would cut short."""
    if found := [*dict.fromkeys(faults)]:
        pytest.fail("\n".join(found), pytrace=False)


def _lost(found: dict[str, Any]) -> Iterator[str]:
    """What any release had in the parts of *found*, and these have no longer."""
    for release in recorded():
        yield from differences({part: release[part] for part in found if part in release}, found)


def _described(found: dict[str, Members]) -> dict[str, Any]:
    return {name: {"members": members} for name, members in found.items()}


def test_everything_that_was_released_is_still_offered() -> None:
    _all_kept(_lost(today()))


@pytest.mark.slow
def test_two_nodes_still_answer_what_they_did(tmp_path: Path) -> None:
    _all_kept(_lost({"answer": _described(answers(tmp_path))}))


@pytest.mark.slow
def test_commands_for_vms_still_print_what_they_did() -> None:
    skip_without_enclosure()
    _all_kept(_lost({"VM answer": _described(vm_answers())}))


def test_every_example_of_the_released_help_still_parses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The parsers of `context add` and `login` look for the files that their examples name.
    monkeypatch.chdir(tmp_path)
    for name in ("prod.token", "prod.pem", "lab.token", "ca.pem"):
        (tmp_path / name).touch()
    examples = sorted({example for release in recorded() for example in release["example"]})
    _all_kept(f"{example}: no longer parses" for example in examples if not parses(example))


@pytest.mark.parametrize("path", CONFIGURATIONS, ids=lambda path: path.stem)
def test_a_configuration_file_of_the_release_is_still_valid(
    path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["config", "check", str(path)]) == 0, capsys.readouterr().err
