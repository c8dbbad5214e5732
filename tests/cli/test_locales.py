"""File names are bytes in every locale, and text is what the locale says."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from io import BytesIO, TextIOWrapper
from pathlib import Path

import pytest

from novacron.cli.dwcp.transfer_arguments import TransferArgumentError
from novacron.cli.output.tables import as_json, cell
from novacron.cli.parser import build_parser
from novacron.config.loading import load
from novacron.data_directory import DataDirectory
from novacron.system import locales
from tests.api.samples import transfer_view
from tests.cli.conftest import Answers
from tests.cli.dwcp.test_send import DONE, ID, starting
from tests.cli.node.test_status import at
from tests.waiting import DEADLINE

Run = Callable[..., tuple[int, str, str]]
LATIN_1 = b"\xfc".decode(errors="surrogateescape")


def test_a_name_keeps_its_bytes_in_a_locale_that_is_not_utf8(
    node: DataDirectory, rest: Answers
) -> None:
    failed = transfer_view(ID, state="failed", errors=[{"path": "/ü€", "why": "it changed"}])
    starting(rest, (200, failed))
    # Python's own way out of the C locale is off, as it is in ISO-8859-1.
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    done = subprocess.run(
        [sys.executable, "-m", "novacron", "send", "/ü€".encode(), "n:ü".encode(), *at(node)],
        env=os.environ | ascii_only,
        capture_output=True,
        timeout=DEADLINE,
        check=False,
    )
    [(_, request)] = rest.posted
    assert (request["paths"], request["path"]) == (["/ü€"], "ü")
    assert "/ü€: it changed".encode() in done.stderr


def test_a_data_directory_that_was_made_in_latin_1_is_still_the_configured_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("locale.getencoding", lambda: "iso-8859-1")
    file = tmp_path / "novacron.yaml"
    file.write_text(f"system:\n  data_dir: {tmp_path}/ü\n")
    assert load([file], environ={}).settings.system.data_dir == f"{tmp_path}/ü"
    (tmp_path / LATIN_1).mkdir()
    assert load([file], environ={}).settings.system.data_dir == f"{tmp_path}/{LATIN_1}"


def test_a_path_that_is_not_utf8_reaches_the_node_as_a_copy(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    starting(rest, (200, DONE))
    (tmp_path / LATIN_1).mkdir()
    (tmp_path / LATIN_1 / "disk").write_text("content")
    assert run("send", str(tmp_path / LATIN_1 / "disk"), "n:", *at(node))[0] == 0
    [copy] = map(Path, rest.posted[0][1]["paths"])
    assert (copy.parents[1], copy.name) == (node.root / "staging", "disk")


@pytest.mark.parametrize(
    "words",
    [("send", LATIN_1, "n:"), ("send", "a", f"n:{LATIN_1}"), ("receive", f"n:{LATIN_1}", ".")],
)
def test_a_name_that_nodes_cannot_exchange_is_refused_before_a_transfer(
    node: DataDirectory, rest: Answers, words: tuple[str, ...]
) -> None:
    args = build_parser(words).parse_args([*words, *at(node)])
    with pytest.raises(TransferArgumentError, match="UTF-8"):
        args.run(args)
    assert rest.posted == []


def test_text_is_read_by_the_locale_and_a_file_name_is_not(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    words = ["send", LATIN_1, "n:", "--tenant", LATIN_1]
    monkeypatch.setattr(locales, "typed_encoding", "utf-8")
    assert run(*words)[0] == 2
    monkeypatch.setattr(locales, "typed_encoding", "ISO-8859-1")
    args = build_parser(words).parse_args(words)
    assert (args.paths, args.tenant) == ([LATIN_1], "ü")


def test_a_pipe_gets_a_names_bytes_and_a_terminal_what_it_can_show(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Terminal(BytesIO):
        def isatty(self) -> bool:
            return True

    pipe, terminal = BytesIO(), Terminal()
    monkeypatch.delenv("PYTHONIOENCODING", raising=False)
    monkeypatch.setattr(locales, "typed_encoding", "utf-8")
    monkeypatch.setattr(sys, "stdout", TextIOWrapper(pipe, "ascii"))
    monkeypatch.setattr(sys, "stderr", TextIOWrapper(terminal, "ascii"))
    locales.set_up_output("ISO-8859-1")
    for stream in (sys.stdout, sys.stderr):
        # 0x9b begins a control sequence.
        print(cell(f"ü€{LATIN_1}\udc9b"), end="", file=stream, flush=True)
    assert pipe.getvalue() == "ü€".encode() + b"\xfc" + "\ufffd".encode()
    assert terminal.getvalue() == b"\xfc?\xfc?"
    assert json.loads(as_json(LATIN_1).encode()) == LATIN_1
