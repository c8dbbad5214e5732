"""Two hosts with two networks, the second through a switch: cables are cut, and frames dropped."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from bench.lab.netns import Lab, Namespace, Veth
from bench.nodes.lab_nodes import LabNode, NodeSpec, start_nodes
from novacron.data_directory import DataDirectory
from tests.integration.commands import run_here
from tests.integration.test_migration_over_a_cut_link import place as place
from tests.integration.two_nodes import digest, sparse_image
from tests.lab.privilege import needs_lab
from tests.vm.launching import end_processes
from tests.waiting import wait_until

pytestmark = [needs_lab, pytest.mark.slow]

SECOND = "10.0.1.10", "10.0.1.11"


@dataclass
class Hosts:
    a: LabNode
    b: LabNode
    first: Veth
    switch: Namespace

    def cut(self) -> None:
        """Inside the switch, so that neither host loses its carrier."""
        self.switch.configure("link set port1 nomaster")

    def mend(self) -> None:
        self.switch.configure("link set port1 master switch")

    def use_second_for_data(self) -> None:
        for node, address in zip((self.a, self.b), SECOND, strict=True):
            run(node, "node", "address", "--second", address)
            # On each: with the lab's certificates, the nodes share no cluster state.
            run(node, "cluster", "data-network", "10.0.1.0/24")
        wait_until(lambda: paths_up(self.a) == paths_up(self.b) == ["first", "second"], every=0.1)


@pytest.fixture
def hosts(place: Path) -> Iterator[Hosts]:
    with Lab() as lab:
        ends, switch = (lab.namespace("a"), lab.namespace("b")), lab.namespace("switch")
        first = lab.veth(*ends)
        switch.configure("link add switch type bridge", "link set switch up")
        specs = []
        for number, (end, name) in enumerate(zip(ends, ("node-a", "node-b"), strict=True)):
            switch.configure(
                f"link add port{number} mtu 9000 type veth peer name data mtu 9000 netns {end.name}",
                f"link set port{number} master switch up",
            )
            end.configure(f"address add {SECOND[number]}/24 dev data", "link set data up")
            address = (first.address_a, first.address_b)[number]
            settings = {
                "system.name": name,
                "vm.memory_overcommit": "10",
                "network.seeds": json.dumps([f"{first.address_a}:7401"]),
            }
            if number:  # As after `cluster join`; the other host listens on one address.
                settings["network.listen_address"] = "0.0.0.0"
                settings["network.advertise_address"] = f"{address}:7401"
            specs.append(NodeSpec(end, address, settings=settings))
        with start_nodes(place, *specs) as (a, b):
            try:
                wait_until(lambda: paths_up(a) and paths_up(b), every=0.1)
                yield Hosts(a, b, first, switch)
            finally:
                for node in (a, b):
                    end_processes(DataDirectory(node.data))


def run(node: LabNode, *arguments: str, fails: int = 0) -> str:
    with node.namespace.entered():
        done = run_here(*arguments, "--data-dir", str(node.data))
    assert done.status == fails, done
    return done.err if fails else done.out


def paths_up(node: LabNode) -> list[str]:
    return [one["network"] for one in node.request("node/address")["paths"] if one["is_up"]]


def link(node: LabNode) -> dict[str, Any]:
    return next(iter(node.links()), {"network": "", "warning": ""})


def bytes_at_switch(hosts: Hosts) -> int:
    [port] = json.loads(hosts.switch.run(["ip", "-json", "-statistics", "link", "show", "port0"]))
    return int(port["stats64"]["rx"]["bytes"])


def findings(node: LabNode) -> dict[str, tuple[str, str]]:
    report = node.request("node/doctor", {"timeout_seconds": 120})
    return {one["check"]: (one["code"], one["summary"]) for one in report["findings"]}


def test_a_transfer_survives_the_data_network_and_returns_to_it(hosts: Hosts, place: Path) -> None:
    a, b = hosts.a, hosts.b
    hosts.use_second_for_data()
    source = sparse_image(place / "image", 64 << 20, (0, 64 << 20))
    body = {"direction": "send", "node": "node-b", "paths": [str(source)], "path": "image"}
    transfer = a.request("transfers", body | {"limit_bps": 1 << 20})["id"]
    wait_until(lambda: bytes_at_switch(hosts) > 2 << 20, every=0.1)

    hosts.cut()
    wait_until(lambda: link(a)["network"] == link(b)["network"] == "first", every=0.1)
    before = b.received_bytes()
    wait_until(lambda: b.received_bytes() > before + (1 << 20), every=0.1)
    wait_until(lambda: all("/24 is down" in link(one)["warning"] for one in (a, b)), every=0.1)
    assert "uses the first network" in run(a, "nodes")

    hosts.mend()
    wait_until(lambda: link(a)["network"] == link(b)["network"] == "second", every=0.1)
    before, received = bytes_at_switch(hosts), b.received_bytes()
    run(a, "transfers", "limit", transfer, "none")
    wait_until(lambda: a.request(f"transfers/{transfer}")["state"] == "done", every=0.1)
    assert digest(b.data / "transfers" / "image") == digest(source)
    assert bytes_at_switch(hosts) - before > ((64 << 20) - received) * 0.9
    wait_until(lambda: not link(a)["warning"], every=0.1)

    hosts.first.down()
    wait_until(lambda: paths_up(a) == ["second"], every=0.1)
    assert "only working path to node-b" in run(a, "node", "address", "--remove", fails=1)
    a.namespace.configure("address add 10.0.1.20/24 dev data")
    change = ("node", "address", "--second", "10.0.1.20", "--force")
    assert "only working path to node-b" in run(a, *change, fails=1)


def test_dropped_jumbo_frames_are_found_and_a_closed_data_port_is_avoided(
    hosts: Hosts, place: Path
) -> None:
    a, b = hosts.a, hosts.b
    run(a, "node", "address", "--second", SECOND[0])
    hosts.cut()
    assert "cannot connect" in run(b, "node", "address", "--second", SECOND[1], fails=1)
    hosts.mend()
    hosts.switch.configure("link set port1 mtu 1500")
    lost = "packets of 9000 bytes are lost"
    assert lost in run(b, "node", "address", "--second", SECOND[1], fails=1)
    assert b.request("node/address")["second"] is None
    assert lost in run(b, "node", "address", "--second", SECOND[1], "--force")
    run(a, "cluster", "data-network", "10.0.1.0/24")
    wait_until(lambda: len(a.request("node/address")["paths"]) == 2, every=0.1)

    found = findings(a)
    assert found["path first"] == ("", "packets of 1500 bytes pass to and from node-b")
    assert found["path second"][0] == "path.packets_lost"
    assert f"{lost}, while those of 1500 arrive" in found["path second"][1]
    assert found["path nics"][0] == found["data-network"][0] == ""

    # Heartbeats pass, but a firewall drops the data.
    hosts.switch.configure("link set port1 mtu 9000")
    wait_until(lambda: paths_up(a) == ["first", "second"], every=0.1)
    chain = "chain input { type filter hook input priority 0; iif data tcp dport 7403 drop; }"
    b.namespace.run(["nft", f"table inet closed {{ {chain}; }}"])
    source = sparse_image(place / "image", 1 << 20, (0, 1 << 20))
    run(a, "send", str(source), "node-b:image")
    assert "cannot connect to port 7403" in link(a)["warning"]
    assert link(a)["network"] == "first"

    b.namespace.run(["nft", "delete table inet closed"])
    wait_until(lambda: link(a)["network"] == "second", every=0.1)
    assert findings(a)["path second"] == ("", "packets of 9000 bytes pass to and from node-b")
    b.namespace.configure("link set data mtu 1500")
    assert findings(a)["path second"][0] == "path.mtu_differs"
    a.namespace.configure(f"route add {SECOND[1]}/32 dev {hosts.first.device}")
    assert findings(a)["path nics"][0] == "path.same_nic"
