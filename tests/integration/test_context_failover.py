"""A context goes on when its node freezes or dies: three voters, and a guest on one of the others."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from guest.build import APPEND, build
from novacron.data_directory import DataDirectory
from tests.api.logins.people import PASSWORD
from tests.cli.vm.terminal import Terminal
from tests.integration.commands import run_here
from tests.integration.joining_nodes import Machine
from tests.integration.test_logins import call
from tests.vm.launching import nothing_left
from tests.waiting import DEADLINE, wait_until


def novacron(line: str) -> str:
    done = run_here(*line.split())
    assert done.status == 0, done.err
    return done.out


def log_in(user: str, *options: str) -> str:
    command = [sys.executable, "-m", "novacron", "login", "--user", user, "--context", user]
    done = subprocess.run(
        [*command, *options], input=PASSWORD, capture_output=True, text=True, timeout=DEADLINE
    )
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_logins_consoles_and_events_outlast_the_node_of_their_context(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.delenv("NOVACRON_CONTEXT")
    settings = {"dwcp.ass.port": "0", "api.rate_limit": "10000"}
    b, a, c = nodes = [Machine(tmp_path, one, **settings, **{"system.name": one}) for one in "bac"]

    def sees_three_voters(node: Machine) -> bool:
        voters = [(row["role"], row["state"]) for row in node.ask("cluster")["voters"]]
        return voters == [("voter", "serves")] * 3 and len(node.ask("peers")["peers"]) == 2

    with ExitStack() as stack:
        stack.enter_context(nothing_left(DataDirectory(b.data)))
        for node in nodes:
            stack.callback(node.kill)
        b.run("pki", "init")
        b.start()
        admin = (b.data / "secrets/admin.token").read_text().strip()
        b.run("project", "create", "shop")
        call(b, "POST /users", admin, name="ada", role="admin", password=PASSWORD)
        call(b, "POST /users", admin, name="bob", password=PASSWORD)
        b.run("project", "grant", "shop", "bob")
        kernel, initrd = build(print)
        boot = f"--kernel={kernel}", f"--initrd={initrd}", f"--append={APPEND}"
        b.run("vm", "create", "web", "--memory=256M", *boot)
        for node in a, c:
            node.join(b)
            node.start(b)
        wait_until(lambda: all(map(sees_three_voters, nodes)), every=0.5)

        # A copy of the CA for each, so that the two contexts share nothing.
        for user in "bob", "ada":
            (tmp_path / f"{user}.pem").write_bytes((b.data / "pki/ca.pem").read_bytes())
            log_in(user, f"https://{a.rest}", f"--ca-file={tmp_path}/{user}.pem")
        for context in json.loads(novacron("context list --json"))["contexts"][1:]:
            learned = {one["name"]: one["addresses"] for one in context["nodes"]}
            assert learned == {node.data.name: [node.rest] for node in nodes}

        console = Terminal("vm", "console", "web")
        stack.callback(console.close)
        console.until(b"NovaCron guest ready")
        events = Terminal("events", "--cluster", "--watch")
        stack.callback(events.close)
        events.until(b"CHANGE")

        assert a.process is not None
        a.process.send(signal.SIGSTOP)
        console.past(b"lost the connection")
        console.until(b"to detach")
        console.type(b"\recho $((6 * 7))\r")
        console.until(b"\n42\r")
        a.kill()

        assert run_here("vm", "list")[::2] == (0, "")  # The console has named the other node.
        refused = run_here("node", "cordon")
        assert (refused.status, "is about that node" in refused.err) == (1, True)
        assert not any(node.ask("node/capacity")["cordoned"] for node in (b, c))
        novacron("node cordon c")
        assert c.ask("node/capacity")["cordoned"]
        novacron("vm stop web --force")
        events.until(b"Stopping web")

        first, second = (run_here("vm", "list", "--context=bob") for _ in range(2))
        assert (first.status, second.status, second.err) == (0, 0, "")
        assert f"a at {a.rest} is unreachable" in first.err
        assert "revoked the earlier login" in log_in("bob")
        assert novacron("logout") == "logged out of bob\n"
