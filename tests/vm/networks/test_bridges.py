"""A real node connects a VM to a bridge: by itself as root, and through the network service."""

from __future__ import annotations

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.errors import VmInvalidError
from novacron.vm.networks.bridges import Bridges
from tests.integration.commands import run_here
from tests.integration.joining_nodes import Machine
from tests.vm.launching import nothing_left
from tests.vm.networks.links import add_bridge, ip, mtu_and_mac, service, taps
from tests.waiting import wait_until

pytestmark = pytest.mark.usefixtures("own_network")


def learned_macs() -> set[str]:
    entries = json.loads(subprocess.check_output(["bridge", "-json", "fdb", "show", "br", "br0"]))
    return {entry["mac"] for entry in entries}


@pytest.mark.slow
@pytest.mark.parametrize("through_service", [False, True], ids=["as root", "through the service"])
def test_frames_of_a_guest_reach_the_bridge(tmp_path: Path, through_service: bool) -> None:
    ip("link set lo up")
    add_bridge("br0", uplink="address f8:f2:1e:00:00:01 mtu 9000")
    before = mtu_and_mac("br0")
    node = Machine(tmp_path, "node", **{"vm.bridges": "[br0]", "vm.accelerator": "tcg"})
    with nothing_left(DataDirectory(node.data)), ExitStack() as stack:
        stack.callback(node.kill)
        path = tmp_path / "socket"
        if through_service:
            node.settings["vm.network_service"] = str(path)
        node.start()
        node.run("vm", "create", "web", "--disk=1M", "--memory=64M", "--bridge=br0", "--no-start")
        if through_service:
            with service(path):
                assert "allows no bridge" in node.run("vm", "start", "web", fails=1)
            stack.enter_context(service(path, "--set", "vm.bridges=[br0]"))
        node.run("vm", "start", "web")
        # With nothing on its disk, the firmware tries to boot from the network.
        mac = node.json("vm", "show", "web")["nics"][0]["mac"]
        wait_until(lambda: mac in learned_macs(), every=0.1)
        assert mtu_and_mac("br0") == before
        findings = json.loads(run_here(*node.command("doctor", "--json")[3:]).out)["findings"]
        checked = {one["check"]: one["status"] for one in findings}
        assert checked["bridge br0"] == "ok"
        assert checked.get("network-service") == ("ok" if through_service else None)
        node.run("vm", "stop", "web", "--force")
        wait_until(lambda: not taps(), every=0.1)


async def test_no_vm_starts_on_a_bridge_that_the_node_does_not_offer() -> None:
    add_bridge("private0")
    with pytest.raises(VmInvalidError) as refused:
        await Bridges(VmSettings(bridges=("br0",))).open_tap("private0")
    assert (refused.value.key, taps()) == ("vm.bridges", [])
