"""Exit 0 means that all of it happened: every command that streams or waits, cut short."""

from __future__ import annotations

import argparse
import errno
import hashlib
import io
import os
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from novacron import cli
from novacron.cli.client import NodeClient
from novacron.cli.client_errors import NodeUnreachableError, OutcomeUnknownError
from novacron.cli.cluster import addresses
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.raw import write_fully
from novacron.cli.parser import build_parser
from novacron.cli.storage import upload
from novacron.cli.stored import ArgumentError
from novacron.data_directory import DataDirectory
from novacron.system.standard_streams import run_with_output
from novacron.system.system_calls import memfd_create
from tests.cli.conftest import HANG_UP, TRUNCATED, Answers
from tests.cli.streams import Peer
from tests.cli.vm.stand_in import TASK, VM, ends, task_view, vm_view
from tests.interrupts import ctrl_c_while_closing_a_response

Run = Callable[..., tuple[int, str, str]]

API = "/api/v1"
PAGE = b"<html><h1>Bad Gateway</h1></html>"
OUTAGE = [
    (502, PAGE),
    (503, PAGE),
    (504, PAGE),
    (502, {"title": "Bad Gateway", "detail": "no upstream"}),
    (503, {"message": "no healthy upstream"}),
    (200, TRUNCATED),
    (200, HANG_UP),
]

CHANGES = {
    "vm create": "web --disk 1G",
    "vm clone": "web copy",
    "vm start": "web",
    "vm stop": "web",
    "vm restart": "web",
    "vm delete": "web",
    "vm snapshot": "web before",
    "vm restore": "web before",
    "vm snapshots": "web --delete before",
    "vm disk add": "web data 1G",
    "vm disk move": "web root --pool fast",
    "vm cdrom insert": "web tools",
    "vm cdrom eject": "web",
    "vm rebuild": "web --yes",
    "vm firmware": "web --uefi",
    "vm disk limit": "web root --iops 5",
    "vm disk resize": "web root 30G",
    "vm disk remove": "web data",
    "vm nic add": "web backend",
    "vm nic remove": "web backend",
    "vm import": "web.tar",
    "vm migrate": "web --to b",
    "vm recover": "web",
    "vm place": "web",
    "image create": "one --from-vm web",
    "image import": f"{__file__} --name one",
    "pool adopt": "san web",
    "replica clone": "web copy",
    "trash restore": "1234",
    "trash purge": "1234",
    "backup create": "web --to vault",
    "backup restore": "web --from vault",
    "backup verify": "--from vault",
    "backup delete": "3f2a9c1e --from vault",
    "backup attach": "web --from vault",
    "backup detach": "web",
    "backup target prune": "vault",
    "backup target unlock": "vault",
    "site protect": "web --to dr --now",
    "site test": "web",
    "site switch": "web --to dr",
    "site promote": "web",
    "node drain": "",
    "node undrain": "",
    "rebalance": "",
    "cluster scrub": "",
    "cluster shutdown": "--yes",
    "ml train": "lifetimes",
    "send": "/a b:c",
    "receive": "b:c /a",
}
"""The commands that start something and wait for its end, with arguments."""

REPEATED_CHANGES = {"node address": "--second 10.0.1.11"}
"""Those whose change can cut its own response, and does no harm when it arrives twice."""


def commands_with(options: set[str], parser: argparse.ArgumentParser) -> Iterator[str]:
    if options & parser._option_string_actions.keys():
        yield parser.prog.removeprefix("novacron ")
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for below in action.choices.values():
                yield from commands_with(options, below)


WATCHES = {
    **dict.fromkeys(
        sorted({*commands_with({"--watch"}, build_parser())} - {"audit anchors"}), "--watch"
    ),
    **dict.fromkeys(("vm show", "vm snapshots", "image show"), "web --watch"),
    "ml show": "lifetimes --watch",
    "transfers show": "1234 --watch",
    "transfers watch": "",
    "events": "--follow",
    "task watch": "",
    "vm console": "web",
    "vm port": "web 80",
    "vm export": "web -",
}
"""The commands that follow a node without changing it."""

WAITING_MODULES = {
    "follower.py": "the tables above",
    "task_progress.py": "CHANGES",
    "watch.py": "WATCHES",
    "streams.py": "WATCHES",
    "dwcp/send.py": "CHANGES",
    "dwcp/transfers.py": "WATCHES",
    "node/events.py": "WATCHES",
    "vm/access.py": "WATCHES",
    "vm/archives.py": "WATCHES",
    "vm/console.py": "WATCHES",
    "vm/relays.py": "WATCHES",
    "declarative/cluster.py": "repeats only refused calls: tests/cli/declarative",
    "declarative/unplanned_quota.py": "pauses once between two checks, before any change",
    "declarative/command.py": "pauses before it plans again: tests/cli/declarative/test_rivals.py",
    "cluster/shutdown.py": "CHANGES, and tests/cli/cluster/test_shutdown.py",
    "cluster/addresses.py": "REPEATED_CHANGES",
    "cluster/backup.py": "a test below",
    "backups/files/disks.py": "waits out the rate limit: tests/cli/backups",
    "backups/files/downloads.py": "fails if its stream is cut: tests/cli/backups",
    "sites/protection.py": "CHANGES, and a test below",
    "cluster/maintain/rollout.py": "tests/cli/cluster/test_maintain.py",
    "cluster/maintain/waiting.py": "tests/cli/cluster/test_maintain.py",
    "security/audit.py": "pages through a RetryingClient",
    "node/logs.py": "reads files, whether or not the node runs",
    "node/remote_log.py": "pages through a RetryingClient",
    "cluster/setup.py": "`join` is done when it waits, and warns",
    "people/device_flow.py": "fails unless the node confirms the login",
    "security/token.py": "the token exists when it waits, and warns",
    "security/rotation.py": "reads files, and fails while a node is behind",
}
"""Each module that waits or streams by itself, and what covers it."""


@pytest.fixture(autouse=True)
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("novacron.cli.follower.RETRY_INTERVAL_SECONDS", 0.0)


@pytest.fixture
def command(run: Run, node: DataDirectory, rest: Answers) -> Run:
    """Runs a line against the stand-in, which has the VM web."""
    rest.by_path[f"{API}/vms/web"] = (200, vm_view(node="a"))
    return lambda line: run("--data-dir", str(node.root), *line.split())


def test_no_command_that_streams_or_waits_is_left_out() -> None:
    parser = build_parser()
    waiting = set(commands_with({"--no-wait", "--detach"}, parser))
    assert waiting == CHANGES.keys() | REPEATED_CHANGES.keys()
    local = {"logs", "audit anchors", "pki rotate status"}
    assert set(commands_with({"--watch", "--follow", "--wait"}, parser)) - WATCHES.keys() == local
    root = Path(cli.__file__).parent
    waits = re.compile(r"\b(sleep|open_stream|RetryingClient)\(")
    found = {
        str(one.relative_to(root)) for one in root.rglob("*.py") if waits.search(one.read_text())
    }
    assert found == WAITING_MODULES.keys()


def test_no_change_is_sent_twice(
    command: Run, rest: Answers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("web.tar").write_text("an export")
    rest.by_path[f"{API}/vms/web/place"] = (200, {"node": "b", "candidates": [{"node_id": "b"}]})
    rest.otherwise = (200, HANG_UP)

    def count_changes() -> int:
        # A drain and a rebalance first ask for their plan, which changes nothing.
        posted = [one for one in rest.posted if not one[0].endswith("/plan")]
        return len(posted + rest.patched + rest.deleted + rest.uploaded)

    for name, arguments in (CHANGES | {"vm exec": "-n web true"}).items():
        before = count_changes()
        status, _, err = command(f"{name} {arguments}")
        assert status == (125 if name == "vm exec" else 1), name
        assert "outcome is unknown" in err, name
        assert count_changes() == before + 1, name


def test_a_repeated_change_whose_responses_are_all_lost_has_an_unknown_outcome(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(addresses, "POLL_INTERVAL_SECONDS", 0.0)
    rest.otherwise = (200, HANG_UP)
    for name, arguments in REPEATED_CHANGES.items():
        rest.posted.clear()
        status, _, err = command(f"{name} {arguments}")
        assert (status, len(rest.posted)) == (1, addresses.REPEATS + 1), name
        assert "outcome is unknown" in err, name


@pytest.mark.parametrize(
    "answer",
    [
        *OUTAGE,
        (503, {"detail": "too long", "code": "api.deadline"}),
        (503, {"detail": "b did not answer", "outcome": "unknown"}),
    ],
)
def test_only_a_change_has_an_unknown_outcome(rest: Answers, answer: tuple[int, Any]) -> None:
    rest.otherwise = answer
    client = NodeClient(rest.address, None, None, tls=False)
    with pytest.raises(OutcomeUnknownError):
        client.post("vms", {})
    with pytest.raises(NodeUnreachableError):
        client.post("vms/plan", {})
    with pytest.raises(NodeUnreachableError):
        client.get("vms")


def test_every_watch_waits_for_a_gateway_and_fails_in_the_end(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("novacron.cli.follower.RECONNECT_TIMEOUT_SECONDS", 0.0)
    rest.by_path.clear()
    rest.otherwise = (502, PAGE)
    for name, arguments in WATCHES.items():
        rest.asked.clear()
        status, _, err = command(f"{name} {arguments}")
        assert status == 1, name
        assert "gateway" in err, name
        assert rest.asked.count(rest.asked[0]) > 1, name


def test_events_outlast_an_outage_without_gaps_or_repeats(command: Run, rest: Answers) -> None:
    def page(number: int) -> tuple[int, Any]:
        return 200, {"events": [{"time": number}], "next": number, "lost": False}

    rest.by_path[f"{API}/events?after=0"] = page(1)
    rest.in_turn[f"{API}/events?after=1&wait=5"] = [*OUTAGE, page(2)]
    status, out, _ = command("events --follow --json")
    assert out == '{"time": 1}\n{"time": 2}\n'
    assert status == 1, "the 404 after them ends it"


def test_events_after_a_number_fail_if_some_are_lost(command: Run, rest: Answers) -> None:
    rest.otherwise = (200, {"events": [{"time": 9}], "next": 9, "lost": True})
    assert command("events --json --after 5")[:2] == (1, '{"time": 9}\n')
    assert command("events --json")[0] == 0, "it promises only those that are kept"


def test_the_wait_for_a_round_outlasts_an_outage(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("novacron.cli.sites.protection.POLL_SECONDS", 0.0)
    protection = {"name": "web", "site": "dr", "every_seconds": 60, "keep_seconds": 0}
    rest.by_path[f"{API}/site-protections"] = (
        200,
        {
            "protection": protection,
            "rounds": [{"name": "web", "id": VM, "requested_at": 5.0, "why": ""}],
            "covers": ["web"],
            "min_history_seconds": 0,
            "dry_run": False,
            "warnings": [],
        },
    )
    arrived = (200, {"sent": [{"id": VM, "began_at": 6.0}]})
    rest.in_turn[f"{API}/site-status?site=dr"] = [*OUTAGE, arrived]
    status, out, _ = command("site protect web --to dr --now")
    assert (status, len(rest.posted)) == (0, 1)
    assert "sent a round of web" in out


def test_a_task_that_is_lost_from_sight_is_named(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("novacron.cli.follower.RECONNECT_TIMEOUT_SECONDS", 0.0)
    rest.by_path[f"{API}/vms/web/start"] = (202, {"task": task_view()})
    rest.otherwise = (504, PAGE)
    status, _, err = command("vm start web")
    assert (status, len(rest.posted)) == (1, 1)
    assert f"novacron task watch {TASK[:8]}" in err


@pytest.mark.parametrize(
    ("line", "kind", "result"),
    [
        ("node undrain", "node.undrain", {"stayed": ["db: no room"]}),
        (
            "rebalance",
            "cluster.rebalance",
            {"moves": [], "refused": ["db: no room"], "failed": ["db: no room"]},
        ),
    ],
)
def test_a_task_that_left_a_vm_behind_is_a_failure(
    command: Run, rest: Answers, line: str, kind: str, result: Any
) -> None:
    ends(rest, f"{API}/{kind.replace('.', '/')}", kind=kind, result=result)
    for each in (line, f"{line} --quiet", f"task watch {TASK}"):
        status, out, err = command(each)
        assert (status, (out + err).count("db: no room")) == (1, 1)


@pytest.mark.parametrize("line", ["task watch", "trash purge --all"])
def test_all_is_not_all_while_a_node_is_missing(command: Run, rest: Answers, line: str) -> None:
    missing = [{"name": "b", "why": "no answer"}]
    rest.otherwise = (200, {"tasks": [], "entries": [], "missing_nodes": missing})
    assert command(line)[0] == 1


CUTS: dict[str, Callable[[Peer], None]] = {
    "the node stops": lambda peer: peer.close(1001, "the node stops"),
    "a gateway cuts": lambda peer: None,
    "the peer is gone": lambda peer: peer.send({"error": {"code": "http.stream_lost"}}),
}


@pytest.mark.parametrize("cut", CUTS)
def test_a_stream_that_cannot_resume_fails(command: Run, rest: Answers, cut: str) -> None:
    for line, path in (
        ("vm port web 80", "web/port/80"),
        ("vm console web", f"{VM}/console"),
        ("vm export web -", f"{VM}/export"),
    ):
        rest.streams[f"{API}/vms/{path}"] = CUTS[cut]
        status, _, err = command(line)
        assert status == 1, line
        assert err.startswith("novacron: lost "), line
        assert [asked for asked, _ in rest.asked].count(f"{API}/vms/{path}") == 1, line


def test_a_port_fails_with_input_left(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch, error_codes: list[str]
) -> None:
    rest.streams[f"{API}/vms/web/port/80"] = lambda peer: peer.close()
    with io.FileIO(memfd_create("input"), "w+") as large:
        large.truncate(2**40)
        monkeypatch.setattr("novacron.cli.vm.relays.INPUT", large.fileno())
        status, _, err = command("vm port web 80")
    assert status == 1
    assert "not all input" in err
    assert error_codes[-1] == "cli.stream"


def test_a_scripts_console_fails_when_its_vm_migrates(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("novacron.cli.vm.access._SETTLE_SECONDS", 0.0)
    rest.streams[f"{API}/vms/{VM}/console"] = lambda peer: peer.close()
    for now, status in ((vm_view(node="b"), 1), (vm_view(node="a", state="stopped"), 0)):
        rest.by_path[f"{API}/vms/{VM}"] = (200, now)
        assert command("vm console web")[0] == status


def test_an_export_to_a_file_begins_again_after_a_restart(
    command: Run, rest: Answers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = f"{API}/vms/{VM}/export"

    def whole(peer: Peer) -> None:
        peer.send(b"whole")
        peer.send({"end": True, "sha256": hashlib.sha256(b"whole").hexdigest()})
        peer.close()

    def half(peer: Peer) -> None:
        peer.send(b"a half that is longer")
        rest.streams[path], rest.in_turn[path] = whole, OUTAGE[:5]
        peer.close(1001, "the node stops")

    def full(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    rest.streams[path] = half
    (folder := tmp_path / "out").mkdir()
    assert command(f"vm export web {folder}")[0] == 0
    assert (folder / "web.tar").read_bytes() == b"whole"
    monkeypatch.setattr("novacron.cli.vm.archives.write_fully", full)
    status, _, err = command(f"vm export web {folder}/second.tar")
    assert (status, os.listdir(folder)) == (1, ["web.tar"])
    assert f"cannot write {folder}/second.tar" in err


def test_data_for_a_closed_standard_output_is_a_failure(
    command: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open(os.devnull, "w") as substitute, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", substitute)
        for line in ("vm export web -", "vm port web 80"):
            status, _, err = command(line)
            assert (status, "is closed" in err) == (1, True)


def test_a_reader_that_left_does_not_turn_a_failure_into_success(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as output, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        output.write("failed")
        assert run_with_output(lambda: 1) == 1


@pytest.mark.parametrize(("line", "status"), [("vm export web -", 1), ("vm exec -n web false", 3)])
def test_a_reader_that_left_hides_neither_a_cut_archive_nor_a_commands_status(
    command: Run, rest: Answers, monkeypatch: pytest.MonkeyPatch, line: str, status: int
) -> None:
    def export(peer: Peer) -> None:
        peer.send(b"whole")
        peer.send({"end": True, "sha256": hashlib.sha256(b"whole").hexdigest()})
        peer.close()

    rest.streams[f"{API}/vms/{VM}/export"] = export
    answer = {"exit_code": 3, "stdout": "YWI=", "stderr": "", "truncated": False}
    rest.by_path[f"{API}/vms/web/exec"] = (200, answer)
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as output, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        assert command(line)[0] == status


def test_a_short_write_is_continued() -> None:
    class Short(io.BytesIO):
        def write(self, data: Any, /) -> int:
            return super().write(data[:2])

    write_fully(file := Short(), b"12345")
    assert file.getvalue() == b"12345"


def test_a_file_that_grows_is_not_uploaded_in_part() -> None:
    with open(__file__, "rb") as file, pytest.raises(ArgumentError, match="grew"):
        next(
            upload._read_blocks(file, 10, None, "image", ProgressDisplay(silent=True, lines=False))
        )


def test_an_upload_that_is_cut_has_changed_nothing(rest: Answers) -> None:
    rest.otherwise = (502, HANG_UP)
    client = NodeClient(rest.address, None, None, tls=False)
    with pytest.raises(NodeUnreachableError, match="nothing was imported"):
        client.put("images/upload", [bytes(2**20)] * 1024, 2**30)


def test_a_backup_outlasts_a_gateway_and_is_whole_or_not_there(
    command: Run, rest: Answers, tmp_path: Path
) -> None:
    part = {"id": "1", "data": "YWI=", "size_bytes": 4, "records": 1}
    rest.in_turn[f"{API}/cluster/backup"] = [(200, part), *OUTAGE, (200, part)]
    assert command(f"cluster backup {tmp_path}/whole")[0] == 0
    assert (tmp_path / "whole").read_bytes() == b"abab"
    rest.in_turn[f"{API}/cluster/backup"] = [(200, part), (200, part | {"data": ""})]
    assert command(f"cluster backup {tmp_path}/half")[0] == 1
    assert not (tmp_path / "half").exists()


def test_a_bundle_fails_when_the_node_goes_away_midway(
    command: Run, rest: Answers, tmp_path: Path
) -> None:
    rest.by_path[f"{API}/whoami"] = (200, {})
    rest.otherwise = (200, HANG_UP)
    assert command(f"support bundle --output {tmp_path}/bundle")[0] == 1
    assert (tmp_path / "bundle").exists()


def test_ctrl_c_is_not_lost_while_a_response_is_closed(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    """The stand-in ends each connection, as a gateway may, which leaves the response to its caller."""
    rest.by_path[f"{API}/sources"] = (200, {"sources": []})
    assert run("--data-dir", str(node.root), "source", "list")[0] == 0
    with ctrl_c_while_closing_a_response():
        assert run("--data-dir", str(node.root), "source", "list")[0] == 130
