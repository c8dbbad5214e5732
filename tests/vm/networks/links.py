"""Bridges in the test's network namespace, and the network service as a process."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.integration.node_process import REPOSITORY


def ip(command: str) -> Any:
    return json.loads(subprocess.check_output(["ip", "-json", *command.split()]) or "null")


def add_bridge(name: str, *, uplink: str = "") -> None:
    """*uplink*: the options of a port that stands in for the host's NIC."""
    ip(f"link add {name} up type bridge")
    if uplink:
        ip(f"link add {name}-up {uplink} type veth peer name {name}-far")
        ip(f"link set {name}-up master {name} up")


def mtu_and_mac(name: str) -> tuple[int, str]:
    [link] = ip(f"link show {name}")
    return link["mtu"], link["address"]


def taps() -> list[dict[str, Any]]:
    return [link for link in ip("link show") if link["ifname"].startswith("nctap")]


@contextmanager
def service(path: Path, *node_arguments: str, **environment: str) -> Iterator[None]:
    """With no more capabilities than its unit. Killed at the end, so its socket stays."""
    confined = ["setpriv", "--bounding-set=-all,+net_admin,+net_bind_service", "--no-new-privs"]
    program = [sys.executable, "-m", "novacron.vm.networks.service", "--allow", "daemon", str(path)]
    with subprocess.Popen(
        [*confined, *program, *node_arguments], cwd=REPOSITORY, env=os.environ | environment
    ) as process:
        try:
            yield
        finally:
            process.kill()
