"""``novacron network``."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from novacron.data_directory import DataDirectory
from novacron.orchestration.networks.requests import CreateNetwork
from tests.api.samples import network_view
from tests.cli.conftest import Answers

Run = Callable[..., tuple[int, str, str]]
NETWORKS = "/api/v1/networks"
LACKING = [{"name": "node-b", "ready": False, "why": "br0 does not exist\x1b[2J"}]


@pytest.fixture
def network(run: Run, node: DataDirectory) -> Run:
    return lambda line: run("--data-dir", str(node.root), "network", *line.split())


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("LAN --bridge br0 --vlan 20", {"name": "lan", "bridge": "br0", "vlan": 20}),
        (
            "a --subnet 10.0.0.0/24,fd00::/64 --dns 10.1.0.1 --dns 10.1.0.2 --no-nat --encryption OFF --default",
            {
                "name": "a",
                "subnets": ["10.0.0.0/24", "fd00::/64"],
                "dns": ["10.1.0.1", "10.1.0.2"],
                "nat": False,
                "encryption": "off",
                "default": True,
            },
        ),
    ],
)
def test_create_sends_only_what_was_given_and_warns_of_nodes_that_lack_it(
    network: Run, rest: Answers, line: str, body: dict[str, object]
) -> None:
    rest.by_path[NETWORKS] = (201, network_view(nodes=LACKING))
    status, out, err = network(f"create {line}")
    assert (status, rest.posted) == (0, [(NETWORKS, body)])
    CreateNetwork.model_validate(body)
    assert "not encrypted" in out
    assert "node-b lacks backend: br0" in err
    assert "\x1b" not in err


@pytest.mark.parametrize("option", ["--vlan 4095", "--mtu 100", "--bridge br/0", "--dns ,"])
def test_create_names_an_invalid_option(network: Run, option: str) -> None:
    status, _, err = network(f"create lan {option}")
    assert status == 2
    assert option.split()[0] in err


def test_list_is_the_default_and_names_problems(network: Run, rest: Answers) -> None:
    listed = {"networks": [network_view(nodes=LACKING, gateway_node=None)]}
    rest.by_path[NETWORKS] = (200, listed)
    out = network("")[1]
    assert out.splitlines()[1].split()[:5] == ["backend", "private", "10.20.0.0/24", "-", "0/1"]
    assert "node-b lacks" in out
    assert "no gateway" in out
    assert json.loads(network("ls --json")[1]) == listed


def test_show_says_why_it_is_not_encrypted_and_where_ports_listen(
    network: Run, rest: Answers
) -> None:
    rest.by_path[f"{NETWORKS}/backend"] = (200, network_view())
    out = network("show Backend")[1]
    assert "no: node-b lacks WireGuard" in out
    assert "0.0.0.0:443 -> 8443 (on node-a)" in out
    rest.by_path[f"{NETWORKS}/backend"] = (200, network_view(outside_addresses=["192.0.2.50"]))
    assert "192.0.2.50:443 -> 8443\n" in network("show backend")[1]


def test_edit_empties_a_list_and_needs_a_change(network: Run, rest: Answers) -> None:
    rest.by_path[f"{NETWORKS}/backend"] = (200, network_view())
    assert network("edit backend")[0] == 1
    assert network("edit backend --outside-address none --no-default")[0] == 0
    assert [body for _, body in rest.patched] == [{"outside_addresses": [], "default": False}]
    assert network("rm backend")[0] == 0
    assert rest.deleted == [f"{NETWORKS}/backend"]
