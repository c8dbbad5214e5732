"""``novacron vm console``, ``ssh``, ``port``, ``exec``, ``screen``: as processes, on a real terminal."""

from __future__ import annotations

import base64
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from novacron.cli.vm.console import ConsoleTranscript
from novacron.cli.vm.terminal import TerminalModes, split_at_detach
from novacron.data_directory import DataDirectory
from tests.cli.conftest import HANG_UP, Answers
from tests.cli.node.test_status import at
from tests.cli.streams import Peer
from tests.cli.vm.stand_in import VM, vm_view
from tests.cli.vm.terminal import COMMAND, Terminal
from tests.waiting import DEADLINE

Run = Callable[..., tuple[int, str, str]]

VMS = "/api/v1/vms"


@pytest.fixture
def terminal(node: DataDirectory, rest: Answers) -> Iterator[Callable[..., Terminal]]:
    """Starts a command on a terminal; the guest's console echoes in capitals."""
    opened: list[Terminal] = []

    def echo(peer: Peer) -> None:
        peer.send(b"\x1b[?1049hlogin: " + (b"meanwhile" if "replay" in peer.path else b""))
        while isinstance(keys := peer.receive(), bytes):
            if keys in (b"off\r", b"stop\r"):
                peer.close(1000 if keys == b"off\r" else 1001)
                return
            peer.send(keys.upper())

    def open(*arguments: str) -> Terminal:
        opened.append(Terminal(*arguments, *at(node)))
        return opened[-1]

    rest.by_path[f"{VMS}/web"] = (200, vm_view())
    rest.streams[f"{VMS}/{VM}/console"] = echo
    yield open
    for one in opened:
        one.close()


def test_the_console_takes_every_key_but_one_and_gives_the_terminal_back(
    terminal: Callable[..., Terminal],
) -> None:
    console = terminal("vm", "console", "web")
    console.until(b"login: ")
    assert not console.restored
    console.type(b"a\x03b\x1a")
    console.until(b"B\x1a")
    assert b"Ctrl-] to detach" in console.shown
    console.type(b"\x1d")
    assert console.wait_exit() == 0
    assert console.restored
    assert b"\x1b[?1049l" in console.shown, "the guest had switched to the other screen"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_leaves_the_terminal_as_it_was(
    terminal: Callable[..., Terminal], number: signal.Signals
) -> None:
    console = terminal("vm", "console", "web")
    console.until(b"login: ")
    console.process.send_signal(number)
    assert console.wait_exit() == 128 + number
    assert console.restored


def test_a_console_is_opened_again_when_the_node_is_back(
    terminal: Callable[..., Terminal], rest: Answers
) -> None:
    path = f"{VMS}/{VM}"
    rest.in_turn[path] = [(200, HANG_UP)]
    rest.by_path[path] = (200, vm_view())
    console = terminal("vm", "console", "web")
    console.until(b"login: ")
    console.type(b"off\r")
    console.past(b"reconnected")
    console.past(b"login: ")
    console.type(b"stop\r")
    console.until(b"meanwhile")
    assert b"login: " not in console.shown, "a console that resumes repeats nothing"
    console.type(b"\x1d")
    assert console.wait_exit() == 0
    assert console.restored


def test_a_machine_that_stops_ends_its_console(
    terminal: Callable[..., Terminal], rest: Answers
) -> None:
    rest.by_path[f"{VMS}/{VM}"] = (200, vm_view(state="stopped"))
    console = terminal("vm", "console", "web")
    console.until(b"login: ")
    console.type(b"off\r")
    assert console.wait_exit() == 0
    assert console.restored
    assert b"the console of web was closed" in console.shown


def test_a_console_that_is_refused_says_why(run: Run, node: DataDirectory, rest: Answers) -> None:
    rest.by_path[f"{VMS}/web"] = (200, vm_view(state="stopped"))
    problem = {"detail": "web has no console: it is stopped", "remedy": "start it"}
    rest.by_path[f"{VMS}/{VM}/console"] = (409, problem)
    status, _, err = run("vm", "console", "web", *at(node))
    assert status == 1
    assert err.endswith("novacron: web has no console\n  why: it is stopped\n  do:  start it\n")


def test_the_log_goes_into_a_pipe_as_it_is(run: Run, node: DataDirectory, rest: Answers) -> None:
    rest.by_path[f"{VMS}/web/log?bytes=1048576"] = (200, {"text": "\x1b[1mhello\r\n"})
    assert run("vm", "console", "web", "--log", *at(node)) == (0, "\x1b[1mhello\r\n", "")


def test_a_port_is_standard_input_and_output(node: DataDirectory, rest: Answers) -> None:
    def answer(peer: Peer) -> None:
        content = peer.file()
        for start in range(0, len(content), 1000):
            peer.send(content[start : start + 1000][::-1])
        peer.close()

    rest.streams[f"{VMS}/web/port/80"] = answer
    command = [*COMMAND, "vm", "port", "web", "80", *at(node)]
    content = os.urandom(300_000)
    done = subprocess.run(command, input=content, capture_output=True, timeout=DEADLINE, check=True)
    expected = b"".join(content[start : start + 1000][::-1] for start in range(0, 300_000, 1000))
    assert done.stdout == expected
    assert done.stderr == b""


def test_a_stream_that_breaks_says_the_nodes_reason(node: DataDirectory, rest: Answers) -> None:
    rest.streams[f"{VMS}/web/port/80"] = lambda peer: peer.close(1011, "the guest reset it")
    command = [*COMMAND, "vm", "port", "web", "80", *at(node)]
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, timeout=DEADLINE, text=True
    )
    assert done.returncode == 1
    assert (
        done.stderr
        == "novacron: lost the connection to port 80 of web\n  why: the guest reset it\n"
    )


def test_a_command_has_its_own_output_and_status(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    answer = {"exit_code": 3, "stdout": "b3V0Cg==", "stderr": "ZXJyCg==", "truncated": False}
    rest.by_path[f"{VMS}/web/exec"] = (200, answer)
    line = ["vm", "exec", *at(node), "-n", "web", "--timeout", "5m", "--", "ls", "-l", "--all"]
    assert run(*line) == (3, "out\n", "err\n")
    asked = {"command": ["ls", "-l", "--all"], "timeout": 300.0, "encoding": "base64"}
    assert rest.posted[0][1] == asked
    status, _, err = run("vm", "exec", *at(node), "web")
    assert status == 125
    assert "novacron vm exec web -- uname -a" in err


def test_truncated_output_of_an_older_node_is_a_failure(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    answer = {"exit_code": 0, "stdout": "", "stderr": "", "truncated": True}
    rest.by_path[f"{VMS}/web/exec"] = (200, answer)
    assert run("vm", "exec", *at(node), "-n", "web", "dump")[0] == 125


def test_a_refusal_without_a_remedy_does_not_point_to_the_log(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[f"{VMS}/web/start"] = (409, {"detail": "web is already running"})
    status, _, err = run("vm", "start", *at(node), "web")
    assert (status, err) == (1, "novacron: web is already running\n")


def test_a_command_reads_what_is_piped_to_it(node: DataDirectory, rest: Answers) -> None:
    content = bytes(range(256))
    encoded = base64.b64encode(content).decode()
    answer = {"exit_code": 0, "stdout": encoded, "stderr": "", "truncated": False}
    rest.by_path[f"{VMS}/web/exec"] = (200, answer)
    command = [*COMMAND, "vm", "exec", *at(node), "web", "cat"]
    done = subprocess.run(command, input=content, capture_output=True, timeout=DEADLINE, check=True)
    assert rest.posted[0][1]["input"] == encoded
    assert done.stdout == content


def test_ssh_is_run_with_the_node_as_its_way(
    node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    """A stand-in of ssh runs its proxy command, as ssh does, and speaks first."""
    ssh = tmp_path / "ssh"
    ssh.write_text(
        f"#!{sys.executable}\n"
        "import subprocess, sys\n"
        "options = dict(word.split('=', 1) for word in sys.argv[2::2] if '=' in word)\n"
        "print(options['User'], options['HostKeyAlias'], *sys.argv[sys.argv.index('web'):])\n"
        "proxy = options['ProxyCommand'].replace('%%', '%')\n"
        "done = subprocess.run(proxy, shell=True, input=b'hello', capture_output=True, check=True)\n"
        "print(done.stdout.decode())\n"
    )
    ssh.chmod(0o755)
    rest.by_path[f"{VMS}/web"] = (200, vm_view())
    rest.by_path[f"{VMS}/web%40node-b"] = (200, vm_view())
    rest.by_path[f"{VMS}/node-b"] = (404, {"detail": "there is no virtual machine node-b"})
    rest.by_path["/api/v1/nodes"] = (200, {"nodes": [{"name": "node-b"}]})
    rest.streams[f"{VMS}/{VM}/port/22"] = lambda peer: (
        peer.send(peer.file().upper()),
        peer.close(),
    )[1]
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    for line, shown in (
        (["web"], "debian novacron-ID web"),
        (["ann@web", "-N"], "ann novacron-ID web -N"),
        (["web@node-b"], "debian novacron-ID web"),
        (["web", "--user", "root", "uname", "--all"], "root novacron-ID web uname --all"),
    ):
        command = [*COMMAND, "vm", "ssh", *at(node), *line]
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=DEADLINE, check=True
        )
        assert done.stdout.splitlines() == [shown.replace("ID", VM), "HELLO"]


def test_a_screen_is_a_port_for_viewers(node: DataDirectory, rest: Answers) -> None:
    def greet(peer: Peer) -> None:
        peer.send(b"RFB 003.008\n")
        answer = peer.receive()
        assert isinstance(answer, bytes)
        peer.send(answer.lower())

    rest.by_path[f"{VMS}/web"] = (200, vm_view(display="vnc"))
    rest.streams[f"{VMS}/{VM}/screen"] = greet
    with subprocess.Popen(
        [*COMMAND, "vm", "screen", "web", *at(node)], stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            assert process.stdout is not None
            port = int(process.stdout.readline().rpartition(":")[2])
            for _ in range(2):
                with socket.create_connection(("127.0.0.1", port), 60) as viewer:
                    assert viewer.recv(100) == b"RFB 003.008\n"
                    viewer.sendall(b"ABC")
                    assert viewer.recv(100) == b"abc"
            process.send_signal(signal.SIGINT)
            assert process.wait(DEADLINE) == 130
        finally:
            process.kill()


def test_a_machine_without_a_screen_says_how_to_get_one(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[f"{VMS}/web"] = (200, vm_view())
    status, _, err = run("vm", "screen", "web", *at(node))
    assert status == 1
    assert "novacron vm edit web --display vnc" in err


def test_a_console_resumes_behind_what_it_showed(capsys: pytest.CaptureFixture[str]) -> None:
    seen = ConsoleTranscript()
    seen.append_output("é one two".encode()[1:])
    assert seen.unseen("é one two three".encode()) == b" three"
    assert capsys.readouterr().err == ""
    assert seen.unseen(b"much later") == b"much later"
    assert "may be missing" in capsys.readouterr().err


def test_what_a_guest_switched_on_is_switched_off() -> None:
    modes = TerminalModes()
    modes.track(b"\x1b[?1049h\x1b[?25l\x1b[>1u text \x1b[?2004h\x1b[?20")
    modes.track(b"04l\x1b[?1000;1006h\x1b=")
    assert (
        modes.reset_sequences() == b"\x1b[<u\x1b>\x1b[?1049l\x1b[?1006l\x1b[?1000l\x1b[?25h\x1b[0m"
    )
    quiet = TerminalModes()
    quiet.track(b"login: \x1b[?25l\x1b[?25h")
    assert quiet.reset_sequences() == b"\x1b[0m"


def test_the_key_that_leaves_is_known_in_every_spelling() -> None:
    assert split_at_detach(b"abc") == (b"abc", False)
    assert split_at_detach(b"ab\x1dc") == (b"ab", True)
    assert split_at_detach(b"\x1b[93;5u") == (b"", True)
