"""The guests of a test have no way out."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.prerequisites import unavailable

PROGRAM = """
import os, socket, subprocess
from guest.isolation import isolate_network
user = os.geteuid()
assert isolate_network()
assert os.geteuid() == user
with socket.create_server(("127.0.0.1", 0)) as server:
    socket.create_connection(server.getsockname()).close()
subprocess.run(["ip", "-brief", "link", "show", "up"], check=True)
subprocess.run(["ip", "route"], check=True)
"""


def test_what_is_started_afterwards_has_loopback_and_no_route(repository: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=repository, capture_output=True, text=True
    )
    if os.geteuid() != 0 and "Cannot create a network namespace" in done.stderr:
        unavailable("needs root, or user namespaces for everybody")
    assert done.returncode == 0, done.stderr
    assert [line.split()[0] for line in done.stdout.splitlines()] == ["lo"]
