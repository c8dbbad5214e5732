"""The report on a guest whose agent cannot, or will not, bring new vCPUs and memory online."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from novacron.units import GIB, MIB
from novacron.vm.qemu.guest_agent import GuestAgent
from novacron.vm.qemu.onlining import bring_online
from novacron.vm.spec import Hardware
from tests.vm.qemu.test_guest_agent import Agent

GROWN = Hardware(memory_bytes=128 * MIB).with_plugged(1, 256 * MIB)
REFUSAL = {"error": {"desc": "not supported"}}
VCPUS = {"return": [{"logical-id": id, "online": True} for id in (0, 1)]}
HALF_ONLINE = {
    "guest-get-memory-block-info": {"return": {"size": 128 * MIB}},
    "guest-get-memory-blocks": {
        "return": [{"phys-index": index, "online": index < 33} for index in (0, 32, 33)]
    },
    "guest-set-memory-blocks": REFUSAL,
}


@pytest.mark.parametrize(
    ("answers", "memory_bytes", "why"),
    [
        (HALF_ONLINE, 256 * MIB, ""),
        ({"guest-get-memory-block-info": REFUSAL}, None, "not supported"),
        ({"guest-get-memory-block-info": {"return": {"size": 0}}}, None, "invalid response"),
    ],
)
async def test_only_what_the_agent_has_told_is_reported(tmp_path, answers, memory_bytes, why):
    answers = answers | {"guest-get-vcpus": VCPUS}
    agent = Agent(set(), {name: json.dumps(one).encode() for name, one in answers.items()})
    guest = SimpleNamespace(
        name="web",
        state="running",
        agent=GuestAgent(tmp_path / "agent", "web"),
        has_agent=AsyncMock(return_value=True),
        execute=AsyncMock(return_value=[{"data": {"addr": 4 * GIB}}]),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(agent.serve, tmp_path / "agent")
        online = await bring_online(guest, GROWN, 2.0)
        nursery.cancel_scope.cancel()
    assert (online.cpus, online.memory_bytes) == (2, memory_bytes)
    assert why in online.why
