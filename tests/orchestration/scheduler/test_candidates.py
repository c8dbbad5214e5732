"""Which hosts a VM may go to, from the hosts' reports and each form in which a VM is known."""

import json

import pytest

from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.nodes.status import HostStatus, read_host
from novacron.orchestration.scheduler.balancing.calls import VmDemands, VmFacts
from novacron.orchestration.scheduler.balancing.layout import RunningVm, placed_of, unreached_of
from novacron.orchestration.scheduler.candidates import (
    DETOUR,
    decision_to_json,
    demands_of,
    demands_of_new,
    host_of,
    need_of,
    need_to_recover,
)
from novacron.placement.core import Fleet
from novacron.placement.rules import why_unfit
from novacron.units import GIB
from novacron.vm.spec import Nic, Vm
from novacron.vm.versions import SPEC_VERSION

SETTINGS = {
    "name": "web",
    "pool": "fast",
    "memory_bytes": GIB,
    "max_memory_bytes": 512 * GIB,
    "cpu_model": "Westmere,+avx2",
    "tpm": True,
    "on_node_loss": "restart",
}
WEB = Vm(**SETTINGS, nics=(Nic(kind="bridge", bridge="br1", mac="52:54:00:00:00:01"),))
NO_UPLINK = {"no uplink": ["bridge:br1", "network:office"]}


def status(name="b", **changes):
    """Return the report of a host that can run WEB, as another node reads it."""
    fit = HostStatus(
        name,
        name,
        "",
        memory_limit_bytes=64 * GIB,
        accelerator="kvm",
        kvm_features=["avx2"],
        packages=["swtpm"],
        spec_version=SPEC_VERSION,
        bridges=["br1"],
        address_bits=40,
    )
    return read_host(json.loads(json.dumps(fit._replace(**changes).to_wire())))


def as_balanced(vm, **more):
    facts = VmFacts(demands=VmDemands(**demands_of(vm)._asdict()))
    sent = VmFacts.model_validate_json(facts.model_dump_json())
    running = RunningVm(vm.id, "a", vm.model_dump(mode="json"), sent, **more)
    return placed_of(running, 0, {}, automatic=True).need.demands


def decide(need, *reports):
    hosts = [host_of(one, ()) for one in reports]
    return decision_to_json(need, Fleet(hosts).decide(need), {}, hosts[0])


def ranked(placement):
    return [(one["node"], one["drawbacks"]) for one in placement["candidates"]]


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({}, ""),
        ({"faults": NO_UPLINK}, "no uplink"),
        ({"faults": {"no pool": ["disk:fast"]}}, "no pool"),
        ({"faults": {"no KVM": ["host"]}}, "no KVM"),
        ({"faults": {"no quorum": ["quorum"]}}, "no quorum"),
        ({"faults": {"of no concern": ["bridge:br2", "disk:slow", "network:office"]}}, ""),
        ({"bridges": []}, "the node lacks bridge br1"),
        ({"kvm_features": ["avx"]}, "the host CPU lacks avx2"),
        ({"packages": []}, "the host lacks the package swtpm"),
        ({"has_qemu": False}, "QEMU is not installed"),
        (
            {"address_bits": 39},
            "the VM's maximum memory needs 40 physical address bits, and the host's CPU has 39",
        ),
        ({"address_bits": 39, "accelerator": "tcg"}, ""),
    ],
)
def test_a_new_a_local_and_a_balanced_vm_get_the_same_decision(changes, why):
    host = host_of(status(**changes), ())
    new = demands_of_new(CreateVm(**SETTINGS, bridge="br1"))
    for demands in (new, need_of(WEB, status("a"), runs=True).demands, as_balanced(WEB)):
        assert why_unfit(host, demands) == why


@pytest.mark.parametrize(
    ("fields", "is_too_old"),
    [
        ({"nics": [{"network": name} for name in "abcd"]}, False),
        ({"nics": [{"network": name} for name in "abcde"]}, True),
        ({"os": "windows"}, False),
        ({"os": "windows", "password": "Correct-Horse-7"}, True),
        ({"os": "windows", "user_data": "#ps1\nexit"}, True),
    ],
)
def test_a_node_that_could_not_read_the_request_is_no_candidate(fields, is_too_old):
    host = host_of(status(networks=[*"abcde"]), ())._replace(
        spec_version=12, packages=frozenset({"swtpm", "ovmf"})
    )
    why = why_unfit(host, demands_of_new(CreateVm(name="web", **fields)))
    assert ("too old" in why) == is_too_old


def test_a_host_of_an_earlier_release_counts_as_fit():
    wire = status().to_wire()
    del wire["bridges"], wire["address_bits"]
    assert not {"faults", "detours"} & wire.keys()
    assert why_unfit(host_of(read_host(wire), ()), demands_of(WEB)) == ""


@pytest.mark.parametrize("damage", [{"faults": {"x": 1}}, {"bridges": "br1"}, {"detours": [{}]}])
def test_a_report_with_malformed_names_is_invalid(damage):
    with pytest.raises(ValueError, match="not a list of names"):
        read_host(status().to_wire() | damage)


def test_a_fault_of_a_network_rules_out_only_its_vms():
    host = host_of(status(faults=NO_UPLINK, networks=["office", "lab"]), ())
    for name, why in (("office", "no uplink"), ("lab", "")):
        request = CreateVm(name="web", nics=[{"network": name}])
        assert why_unfit(host, demands_of_new(request)) == why


@pytest.mark.parametrize(
    "need",
    [
        need_of(WEB, status(), runs=False),
        need_of(WEB, status(faults=NO_UPLINK), runs=True),
        need_to_recover(WEB, status(), runs=True),
    ],
    ids=["stopped", "cut off already", "fail-over"],
)
def test_a_fault_only_ranks_a_host_last_for_a_vm_that_is_no_worse_off_there(need):
    placement = decide(need, status("a", faults=NO_UPLINK), status("c"))
    assert ranked(placement) == [("c", []), ("a", ["no uplink"])]
    assert placement["decided_by"] == "faults"


def test_a_vm_that_has_one_fault_goes_to_no_host_with_another():
    need = need_of(WEB, status(faults=NO_UPLINK), runs=True)
    placement = decide(need, status("a", faults={"no pool": ["disk:fast"]}))
    assert [one["why"] for one in placement["excluded"]] == ["no pool"]


def test_the_nodes_of_a_failover_agree_whatever_faults_they_have_themselves():
    reports = [status("a", faults=NO_UPLINK), status("b", faults={"x": ["host"]}), status("c")]
    fleet = Fleet(host_of(one, ()) for one in reports)
    for own in reports:
        assert fleet.rank(need_to_recover(WEB, own, runs=True)) == [2, 0, 1]


def test_the_placement_names_the_hosts_to_which_one_network_is_left():
    reports = status("a", detours=["b"]), status("b"), status("c", detours=["a"]), status("d")
    placement = decide(need_of(WEB, reports[0], runs=True), *reports)
    assert ranked(placement) == [("a", []), ("b", [DETOUR]), ("c", [DETOUR]), ("d", [])]


def test_a_vm_is_not_balanced_to_a_host_that_its_own_cannot_reach():
    reports = status("a", sees={"c": 0.001}), status("b"), status("c"), status("d", sees={"a": 0})
    demands = as_balanced(WEB, unreached=unreached_of(reports)["a"])
    reasons = [why_unfit(host_of(one, ()), demands) for one in reports]
    assert reasons == ["", "the VM's node cannot reach this one", "", ""]
