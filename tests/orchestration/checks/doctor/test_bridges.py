"""Bridges that take no VM, in a network namespace of the test's own."""

import json
import os
import sys

import pytest
import trio

from tests.prerequisites import unavailable

PROGRAM = """
import json, sys, trio
from pathlib import Path
from novacron.data_directory import DataDirectory
from tests.orchestration.checks.doctor.test_service import broken_doctor, codes

doctor = broken_doctor(DataDirectory(Path(sys.argv[1])), bridges=("up0", "down0", "lo"))
print(json.dumps(trio.run(codes, doctor)))
"""
LINKS = "ip link add up0 up type bridge && ip link add down0 type bridge && ip link set lo up"


@pytest.mark.root("creates bridges and tap devices")
async def test_a_bridge_that_is_down_and_a_link_that_is_none(data, repository):
    if not os.path.exists("/dev/net/tun"):
        unavailable("there is no /dev/net/tun")
    script = f'{LINKS} && "$0" -c "$1" "$2" && ip -json link show'
    command = ["unshare", "--net", "sh", "-c", script, sys.executable, PROGRAM, str(data.root)]
    done = await trio.run_process(command, capture_stdout=True, cwd=repository)
    found, links = map(json.loads, done.stdout.splitlines())
    assert [found[f"bridge {name}"] for name in ("up0", "down0", "lo")] == [
        "",
        "bridge.down",
        "bridge.no_tap",
    ]
    assert not [link for link in links if link["ifname"].startswith("nctap")]
