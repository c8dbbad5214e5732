"""The NIC options of ``vm create``, ``vm nic``, ``vm firewall``, and what ``vm show`` says of them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from novacron.data_directory import DataDirectory
from novacron.orchestration.frame.requests import CreateVm
from tests.api.samples import firewall_view, network_view
from tests.cli.conftest import Answers
from tests.cli.vm.stand_in import VM, ends, port, vm_view

Run = Callable[..., tuple[int, str, str]]
API = "/api/v1"
WEB = f"{API}/vms/web"
MAC = "52:54:00:00:00:01"
PRIVATE = {
    "kind": "private",
    "bridge": None,
    "mac": MAC,
    "network": "backend",
    "addresses": ["10.20.0.2"],
    "mtu": 1450,
    "queues": 1,
    "anti_spoofing": True,
    "limit_bits_per_second": 100_000_000,
}
USER = {"kind": "user", "bridge": None, "mac": "52:54:00:00:00:02", "host_loopback": False}


@pytest.fixture
def vm(run: Run, node: DataDirectory, rest: Answers) -> Run:
    ends(rest, f"{API}/vms")
    rest.by_path[WEB] = (200, vm_view(nics=[PRIVATE, USER]))
    rest.by_path[f"{API}/networks"] = (200, {"networks": [network_view(default=True)]})
    for path in (f"{WEB}/firewall", f"{WEB}/firewall/rules", f"{API}/vms/{VM}/firewall"):
        rest.by_path[path] = (200, firewall_view())
    return lambda line: run("--data-dir", str(node.root), "vm", *line.split())


@pytest.mark.parametrize(
    ("options", "nics"),
    [
        (
            "--network a --ip 10.0.0.5 --ip fd00::5 --network User --mac 52-54-00-AB-CD-EF",
            [
                {"network": "a", "ips": ["10.0.0.5", "fd00::5"]},
                {"network": "user", "mac": "52:54:00:ab:cd:ef"},
            ],
        ),
        (
            "--rate-limit 100Mbit --network a --no-anti-spoofing",
            [{"network": "a", "limit_bits_per_second": 10**8, "anti_spoofing": False}],
        ),
        (
            "--network a --trunk 20-29,10 --trunk 5 --network b",
            [{"network": "a", "trunk": "10,20-29,5"}, {"network": "b"}],
        ),
        ("--ip 10.20.0.9", [{"network": "backend", "ips": ["10.20.0.9"]}]),
    ],
)
def test_nic_options_belong_to_the_preceding_only_or_default_network(
    vm: Run, rest: Answers, options: str, nics: list[dict[str, Any]]
) -> None:
    status, out, _ = vm(f"create web --disk 1G {options}")
    [(_, body)] = rest.posted
    assert (status, body["nics"]) == (0, nics)
    CreateVm.model_validate(body)
    assert "10.20.0.2" in out


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ("--ip 10.0.0.5 --network a --network b", "after its --network"),
        ("--rate-limit 1Gbit --bridge br0", "--bridge"),
        ("--ip 10.0.0.5", "none is the default"),
        ("--network a --mac 52:54:00", "invalid MAC"),
        ("--network a --trunk 4095", "1 to 4094"),
    ],
)
def test_unclear_nic_options_create_nothing(
    vm: Run, rest: Answers, options: str, says: str
) -> None:
    rest.by_path[f"{API}/networks"] = (200, {"networks": [network_view()]})
    status, _, err = vm(f"create web --disk 1G {options}")
    assert status
    assert says in err
    assert not rest.posted


def test_released_abbreviations_work_and_send_nothing_new(vm: Run, rest: Answers) -> None:
    assert vm("create web --disk 1G --m 1G --net 8Mbit")[0] == 0
    [(_, body)] = rest.posted
    assert (body["memory_bytes"], body["network_bps"]) == (2**30, 8 * 10**6)
    assert not body.keys() & {"nics", "host_loopback"}
    assert not [path for path, _ in rest.asked if "networks" in path]


@pytest.mark.parametrize(
    ("value", "status", "sent"),
    [
        ("100Mbit", 200, {"network_bps": 10**8}),
        ("1MiB/s", 404, {"network_bps": 8 * 2**20}),
        ("10G", 200, {"nics": [{"network": "10g"}]}),
    ],
)
def test_network_still_abbreviates_the_rate_unless_a_network_has_that_name(
    vm: Run, rest: Answers, value: str, status: int, sent: dict[str, Any]
) -> None:
    rest.by_path[f"{API}/networks"] = (status, {"networks": [network_view() | {"name": "10g"}]})
    assert vm(f"create web --disk 1G --network {value}")[0] == 0
    [(_, body)] = rest.posted
    assert {key: body[key] for key in body.keys() & {"nics", "network_bps"}} == sent


def test_edit_points_from_networks_to_nics(vm: Run, rest: Answers) -> None:
    rest.by_path[WEB] = (200, vm_view(restart_needed=False))
    assert "vm nic add" in vm("edit web --network backend")[2]
    assert vm("edit web --network 8Mbit")[0] == 0
    assert rest.patched == [(WEB, {"network_bps": 8 * 10**6})]


def test_the_loopback_can_be_opened_and_closed(vm: Run, rest: Answers) -> None:
    rest.by_path[WEB] = (200, vm_view(restart_needed=False))
    vm("create web --disk 1G --host-loopback")
    vm("edit web --no-host-loopback")
    assert rest.posted[0][1]["host_loopback"] is True
    assert rest.patched == [(WEB, {"host_loopback": False})]


def test_a_nic_need_not_be_named_if_there_is_one_candidate(vm: Run, rest: Answers) -> None:
    status, _, err = vm("nic remove web")
    assert (status, rest.deleted) == (1, [])
    assert f"backend ({MAC})" in err
    assert USER["mac"] in err
    path = f"{WEB}/nics/{MAC.replace(':', '%3A')}"
    rest.by_path[path] = (200, vm_view())
    assert vm("nic edit web --rate-limit none")[0] == 0
    assert rest.patched == [(path, {"limit_bits_per_second": 0})]
    rest.by_path[WEB] = (200, vm_view(nics=[PRIVATE]))
    ends(rest, path)
    assert (vm("nic remove web")[0], rest.deleted) == (0, [path])


def test_a_trunk_is_shown_replaced_and_removed(vm: Run, rest: Answers) -> None:
    assert "TRUNK" not in vm("nic list web")[1]
    rest.by_path[WEB] = (200, vm_view(nics=[PRIVATE | {"kind": "lan", "trunk": "10,20-29"}, USER]))
    assert "10,20-29" in vm("nic list web")[1]
    assert "10,20-29" in vm("show web")[1]
    rest.by_path[f"{WEB}/nics/backend"] = (200, vm_view())
    for typed in "7,5-6", "none":
        assert vm(f"nic edit web backend --trunk {typed}")[0] == 0
    assert [body for _, body in rest.patched] == [{"trunk": "5-7"}, {"trunk": ""}]


@pytest.mark.parametrize("network", ["", "backend", "--network backend"])
def test_a_nic_is_added_to_the_named_or_default_network(
    vm: Run, rest: Answers, network: str
) -> None:
    ends(rest, f"{WEB}/nics", result={"nic": PRIVATE})
    assert "10.20.0.2" in vm(f"nic add web {network} --no-anti-spoofing")[1]
    assert rest.posted == [(f"{WEB}/nics", {"network": "backend", "anti_spoofing": False})]


@pytest.mark.parametrize(
    ("line", "action", "direction", "more"),
    [
        ("allow tcp:22 --from db", "allow", "in", {"peer": "db"}),
        ("DENY tcp:22 --to 10.0.0.0/8", "deny", "out", {"peer": "10.0.0.0/8"}),
        ("deny tcp:22 --out --position 1", "deny", "out", {"position": 1}),
        ("deny --out tcp:22", "deny", "out", {}),
    ],
)
def test_firewall_rules(
    vm: Run, rest: Answers, line: str, action: str, direction: str, more: dict[str, Any]
) -> None:
    status, out, _ = vm(f"firewall web {line}")
    rule = {"action": action, "direction": direction, "traffic": "tcp:22", **more}
    assert (status, rest.posted) == (0, [(f"{WEB}/firewall/rules", rule)])
    assert "now denied" not in out


def test_the_firewall_says_when_a_rule_changed_its_policy(vm: Run, rest: Answers) -> None:
    rest.by_path[f"{WEB}/firewall"] = (200, firewall_view(inbound="allow", rules=[]))
    assert "inbound connections are now denied" in vm("firewall web allow tcp:22")[1]


def test_the_firewall_says_what_becomes_of_a_published_port(vm: Run, rest: Answers) -> None:
    opening = firewall_view()["rules"][0] | {"number": 2, "traffic": "tcp:80", "peer": None}
    with_open_port = firewall_view(effective=[opening | {"origin": "published"}], notes=[])
    rest.by_path[f"{WEB}/firewall"] = (200, firewall_view(inbound="allow", rules=[]))
    rest.by_path[f"{WEB}/firewall/rules"] = (200, with_open_port)
    assert "tcp:80 stays open to everyone" in vm("firewall web allow tcp:22")[1]
    rest.by_path[f"{WEB}/firewall"] = rest.by_path[f"{API}/vms/{VM}/firewall"] = 200, with_open_port
    assert "allow tcp:80 from any (published)" in " ".join(vm("show web")[1].split())
    rest.by_path[f"{WEB}/firewall/rules"] = (200, firewall_view(effective=[], notes=[]))
    assert "tcp:80 now admits only" in vm("firewall web allow tcp:80 --from db")[1]


def test_the_firewall_says_that_an_older_node_lists_no_implied_rules(vm: Run) -> None:
    assert "older release" in vm("firewall web")[1]


def test_the_firewall_names_the_nics_that_bypass_it(vm: Run, rest: Answers) -> None:
    assert "NOT filtered" not in vm("firewall web")[1]
    rest.by_path[f"{WEB}/firewall"] = (200, firewall_view() | {"unfiltered": ["user"]})
    assert "NOT filtered: the NIC on user" in vm("firewall web")[1]


def test_firewall_policies_and_removal(vm: Run, rest: Answers) -> None:
    rest.by_path[f"{WEB}/firewall/rules/2"] = (200, firewall_view())
    for line in ("", "policy --in deny --out ALLOW", "reset", "remove 2"):
        assert vm(f"firewall web {line}")[0] == 0
    assert [body for _, body in rest.patched] == [
        {"inbound": "deny", "outbound": "allow"},
        {"reset": True},
    ]
    assert rest.deleted == [f"{WEB}/firewall/rules/2"]


@pytest.mark.parametrize(
    "line",
    [
        "allow",
        "allow tcp:22 --from db --out",
        "allow tcp:22 --out deny",
        "allow tcp:22 --in deny",
        "remove first",
        "remove 0",
        "reset --from db",
        "reset 2",
        "policy",
        "policy --out",
        "policy --out maybe",
    ],
)
def test_an_unclear_firewall_command_is_a_usage_error(vm: Run, rest: Answers, line: str) -> None:
    assert vm(f"firewall web {line}")[0] == 2
    assert [*rest.posted, *rest.patched, *rest.deleted] == []


def test_show_and_list_have_networks_ports_firewall_and_loopback(vm: Run, rest: Answers) -> None:
    publish = [port(443, 8443, host_address="0.0.0.0")]
    view = vm_view(
        nics=[PRIVATE, USER], networks=["backend"], addresses=["10.20.0.2"], publish=publish
    )
    rest.by_path[WEB] = (200, view)
    rest.by_path[f"{API}/vms"] = (200, {"vms": [view]})
    rest.by_path[f"{API}/networks/backend"] = (200, network_view())
    shown = " ".join(vm("show web")[1].split())
    for text in ("8443 (on node-a)", "allow tcp:22 from db", "100Mbit", "host_loopback: closed"):
        assert text in shown
    row = vm("list --here")[1].splitlines()[1]
    assert "10.20.0.2 +1" in row
    assert row.endswith("backend")
    rest.by_path[WEB] = (200, view | {"host_loopback_why": "no nftables"})
    assert "open: no nftables" in vm("show web")[1]
    rest.by_path[WEB] = (200, vm_view())  # From an older release.
    assert "host_loopback: open" in vm("show web")[1]
