"""The command as a whole: exit codes, help, errors, and what it imports."""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from novacron.cli import main
from novacron.cli.man_page import man_page
from novacron.cli.manual import (
    COMMAND_GROUPS,
    EXIT_CODES,
    command_list,
    epilog_sections,
    subcommand_parsers,
)
from novacron.cli.output.failure import format_error
from novacron.cli.parser import COMMANDS, build_parser
from novacron.cli.reference import path, reference_markdown, walk_parsers
from novacron.errors import BootError, TransientError
from tests.waiting import DEADLINE

Run = Callable[..., tuple[int, str, str]]
whole_parser = cache(build_parser)


def test_without_a_command_it_is_a_usage_error(run: Run) -> None:
    status, _, err = run()
    assert status == 2
    assert "  do:  see `novacron --help`" in err


def test_an_unknown_command_is_a_usage_error_that_lists_the_known(run: Run) -> None:
    status, _, err = run("stauts")
    assert status == 2
    assert "status" in err


def test_a_wrong_argument_is_said_in_two_lines(run: Run) -> None:
    status, out, err = run("vm", "create", "web", "--memory", "2X")
    assert (status, out) == (2, "")
    first, second = err.splitlines()
    assert first.startswith("novacron: argument --memory: ")
    assert "'2X'" in first
    assert second == "  do:  see `novacron vm create --help`"


@pytest.fixture(autouse=True)
def terminal_of_80_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")


@pytest.mark.parametrize("prog", COMMAND_GROUPS)
def test_every_command_is_in_one_group_and_the_list_fits_a_screen(run: Run, prog: str) -> None:
    [parser] = [one for one in walk_parsers(whole_parser()) if one.prog == prog]
    grouped = [name for group in COMMAND_GROUPS[prog].values() for name in " ".join(group).split()]
    assert sorted(grouped) == sorted(subcommand_parsers(parser)), "add it to manual.COMMAND_GROUPS"
    status, out, _ = run(*prog.split()[1:], "--help")
    assert status == 0
    listed = re.findall(r"^  ([a-z-]+)  ", out, re.MULTILINE)
    for names in re.findall(r"^(?:  \(more\)|Other:) +(.*)", out, re.MULTILINE):
        listed += names.split(", ")
    assert sorted(listed) == sorted(grouped)
    assert len(out.splitlines()) <= 40


def test_the_command_table_is_complete_and_vms_come_first(run: Run) -> None:
    assert set(COMMANDS) == set(subcommand_parsers(whole_parser()))
    assert re.findall(r"^  (\S+)", run("help")[1], re.MULTILINE)[0] == "vm"


def test_a_command_shows_only_what_is_its_own() -> None:
    for parser in walk_parsers(whole_parser()):
        if parser.prog in ("novacron", "novacron boot"):
            continue
        shown = parser.format_help()
        for part in (f"usage: {parser.prog}", "\nexamples:\n", "`novacron help options`"):
            assert part in shown, parser.prog
        for common in ("--log-format", "--data-dir DIR", "environment:", EXIT_CODES["2"]):
            assert common not in shown, parser.prog
        for group in parser._action_groups:
            for action in group._group_actions:
                if group.title not in ("connection", "configuration") and action.dest != "help":
                    hidden = action.help == argparse.SUPPRESS
                    assert hidden or all(one in shown for one in action.option_strings), parser.prog


def test_all_help_fits_80_columns_except_commands_to_paste() -> None:
    for parser in walk_parsers(whole_parser()):
        examples = [command for command, _ in epilog_sections(parser).get("examples", [])]
        for line in parser.format_help().splitlines():
            assert len(line) <= 80 or any(line.strip(" \\") in one for one in examples), line


def test_no_example_repeats_the_summary() -> None:
    for parser in walk_parsers(whole_parser()):
        for choice in command_list(parser)._choices_actions if subcommand_parsers(parser) else ():
            examples = epilog_sections(subcommand_parsers(parser)[choice.dest]).get("examples", [])
            assert choice.help.lower() not in [text.lower() for _, text in examples]


def test_a_command_shows_its_own_exit_codes(run: Run) -> None:
    codes = run("doctor", "--help")[1].partition("exit codes:\n")[2]
    assert re.findall(r"^  (\d+)", codes, re.MULTILINE) == ["0", "1", "3"]
    assert "exit codes:" not in run("help", "vm", "start")[1]


def test_what_is_common_is_documented_once(run: Run) -> None:
    status, out, _ = run("help", "options")
    assert status == 0
    for text in (out, reference_markdown(), man_page().replace("\\-", "-")):
        for common in (
            "--address HOST:PORT",
            "--log-format FORMAT",
            "NOVACRON_DATA_DIR",
            "DATA_DIR/lock",
            EXIT_CODES["2"],
        ):
            assert text.count(common) == 1, common


def test_help_all_describes_every_command_and_action(run: Run) -> None:
    listed = re.findall(r"^  (\S.*?)  +\S", run("help", "all")[1], re.MULTILINE)
    _, *parsers = walk_parsers(whole_parser())
    assert sorted(listed) == sorted(one.prog.removeprefix("novacron ") for one in parsers)


def test_the_version_is_printed(run: Run) -> None:
    status, out, _ = run("--version")
    assert status == 0
    assert out.startswith("novacron ")


def test_an_invalid_configuration_is_exit_78_with_every_problem(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "node.yaml"
    file.write_text("api: {port: x, prt: 1}\n")
    status, out, err = run("config", "check", str(file))
    assert (status, out) == (78, "")
    assert "2 problems" in err
    assert "mean api.port" in err


def test_a_missing_file_is_exit_78(run: Run, tmp_path: Path) -> None:
    status, _, err = run("config", "check", str(tmp_path / "gone.yaml"))
    assert status == 78
    assert "does not exist" in err


def test_an_error_is_one_block_with_a_label_a_line() -> None:
    class FullError(BootError, TransientError):
        pass

    error = FullError("cannot do it", why="first\nsecond", remedy="wait", key="api.port")
    assert format_error(error).splitlines() == [
        "novacron: cannot do it",
        "  why: first",
        "       second",
        "  do:  wait",
        "  key: api.port",
    ]


def test_an_interruption_exits_as_shells_expect(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*args: object, **kwargs: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("novacron.cli.node.config.load_from", interrupt)
    assert main(["config", "check"]) == 130


def test_a_reader_that_has_seen_enough_is_no_error() -> None:
    program = f"{sys.executable} -m novacron config schema | head -c 1"
    done = subprocess.run(
        ["/bin/sh", "-c", program], capture_output=True, text=True, timeout=DEADLINE, check=True
    )
    assert (done.stdout, done.stderr) == ("{", "")


def test_boot_becomes_the_boot_process_with_its_options(monkeypatch: pytest.MonkeyPatch) -> None:
    called: list[tuple[str, list[str]]] = []
    monkeypatch.setattr(os, "execv", lambda file, argv: called.append((file, argv)))
    main(["boot", "--exit-when-ready", "--config", "node.yaml"])
    expected = [sys.executable, "-m", "novacron.boot", "--exit-when-ready", "--config", "node.yaml"]
    assert called == [(sys.executable, expected)]


def test_a_command_imports_only_what_it_needs() -> None:
    program = (
        "import sys\n"
        "from novacron.cli import main\n"
        "assert main(['config', 'explain', 'api.port']) == 0\n"
        "heavy = ['trio', 'yaml', 'cryptography', 'fastapi', 'http.client', 'rich', 'asyncio',\n"
        "    'novacron.cli.security.audit', 'novacron.cli.node.status', 'novacron.security']\n"
        "print([name for name in heavy if name in sys.modules], file=sys.stderr)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=True,
    )
    assert done.stderr.strip() == "[]"


def test_the_reference_page_is_fresh(repository: Path) -> None:
    text = path(repository).read_text(encoding="utf-8")
    assert text == reference_markdown(), "run `python -m novacron.cli.reference`"
