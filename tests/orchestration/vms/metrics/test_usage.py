"""The traffic of real QEMUs is counted at their taps, without a guest agent."""

import socket
from unittest.mock import AsyncMock

import pytest

from novacron import observe
from novacron.orchestration.frame.requests import EditVm
from novacron.vm.devices import tap_records
from novacron.vm.errors import VmUnresponsiveError
from novacron.vm.qemu.guest_agent import GuestAgent, Interface
from novacron.vm.spec import Nic
from tests.orchestration.qemu_host import create, until
from tests.vm.networks.conftest import own_network  # noqa: F401
from tests.vm.networks.links import add_bridge, ip, taps

MAC = "52:54:00:00:00:01"


def counted(direction):
    name = f"novacron_vm_network_{direction}_bytes_total"
    return next(one for one in observe.collect() if one.name == name).values.get(("web",))


def at_the_tap(counter):
    [tap] = (one["ifname"] for one in taps())
    with open("/proc/thread-self/net/dev") as file:
        [line] = (line for line in file if f"{tap}:" in line)
    return int(line.partition(":")[2].split()[{"rx": 0, "tx": 8}[counter]])


@pytest.mark.slow
@pytest.mark.usefixtures("own_network")
async def test_a_bridged_vm_needs_no_agent_also_after_a_restart_of_the_node(host, monkeypatch):
    agent = AsyncMock(side_effect=VmUnresponsiveError("no agent"))
    monkeypatch.setattr(GuestAgent, "interfaces", agent)
    ip("link set lo up")
    add_bridge("br0")
    async with host.running(bridges=("br0",)) as parts:
        await create(parts, "web", bridge="br0")
    async with host.running(bridges=("br0",)) as parts:
        # With nothing on its disk, the firmware tries to boot from the network.
        await until(lambda: at_the_tap("rx"), "a frame from the guest")
        await parts.usage.sample_vms()
        before = at_the_tap("tx")
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
            sender.bind((taps()[0]["ifname"], 0))
            while at_the_tap("tx") < before + 50_000:
                sender.send(bytes(1000))
        # What an agent reports of the same NIC must not count again.
        agent.side_effect, agent.return_value = None, [Interface("eth0", (), 10**9, 10**9)]
        await parts.usage.sample_vms()
        assert 50_000 <= counted("received") <= at_the_tap("tx")
        assert 0 < counted("sent") <= at_the_tap("rx")
        [latest] = parts.usage.latest()
        assert (latest["name"], latest["guest_memory_bytes"]) == ("web", None)
        assert latest["received_bps"] > latest["sent_bps"]

        position = parts.events.number - 1
        await parts.vms.edit(EditVm(vm="web", tags=("shop",)))
        assert {"changed": ["tags"]} in [
            one.data for one in parts.events.since(position, "vm", "web")
        ]


def test_the_agent_counts_everything_unless_all_taps_are_known(tmp_path):
    user, lan, bridge = (
        Nic.model_construct(kind=kind, mac=MAC, slot=3) for kind in ("user", "lan", "bridge")
    )
    assert len(tap_records.find(tmp_path / "run/id", [user, lan])) == 1
    assert tap_records.find(tmp_path / "run/id", [lan, bridge]) == ()
