"""Emulation that nobody has asked for is a warning, and a result names what it has not proved."""

import pytest

from novacron.orchestration.checks.selftest.requests import RunClusterTest
from novacron.orchestration.checks.selftest.results import Results
from novacron.orchestration.checks.selftest.run import warn_of_emulation
from novacron.orchestration.checks.selftest.unproved import list_unproved
from novacron.vm.qemu.accelerator import parse_probe_output, probe

HOSTS = [{"node": "a", "accelerator": "kvm"}, {"node": "b", "accelerator": "tcg"}]


def check(name, status, *nodes):
    return {"check": name, "status": status, "code": "x" * (status != "passed"), "nodes": nodes}


def warnings(accelerator, why):
    results = Results(print)
    warn_of_emulation(results, "a", {"accelerator": accelerator, "why": why})
    return [(one["status"], one["code"]) for one in results.checks]


@pytest.mark.parametrize("output", ["microseconds: 20000", "create: Invalid argument", ""])
def test_a_fallback_on_emulation_is_a_warning(output):
    found = parse_probe_output(output)
    assert warnings(found.name, found.why) == [("warning", "kvm.emulated")]


async def test_kvm_and_the_configured_emulation_are_none():
    assert (await probe("tcg", None)).why == "vm.accelerator is tcg"  # as every release says
    assert warnings("tcg", "vm.accelerator is tcg; the CPU could not be probed") == []
    assert warnings("kvm", parse_probe_output("microseconds: 50").why) == []


def test_emulation_absent_hosts_gaps_and_easier_ways_are_listed():
    checks = [check("node", "left_out", "c"), check("node", "failed", "d")]
    checks += [check("node", "passed", "a"), check("boot", "passed", "a")]
    checks += [check("backup", "left_out"), check("backup", "left_out"), check("path", "left_out")]
    emulated, *others = list_unproved(RunClusterTest(), HOSTS, checks, ["a large guest"])
    assert emulated.startswith("KVM on b: ")
    assert others == [
        "anything on c, d",
        "what was left out above: backup, path",
        "a large guest",
        "a fail-over after a power cut (--power-cut NODE)",
        "your own guests, such as Windows (--vm NAME)",
        "the speed of guests (--speed)",
    ]


def test_a_part_without_guests_lists_the_others_and_no_emulation():
    [parts, *_] = list_unproved(RunClusterTest(only=("fsync", "locks")), HOSTS, [], [])
    assert parts == "the other parts: paths, boot, pools, networks, migration, backups, growth"


@pytest.mark.parametrize("fields", [{"speed": True}, {"clone": "db"}, {"power_cut": "c"}])
def test_an_option_that_runs_instead_of_the_parts_says_so(fields):
    assert "without an option" in list_unproved(RunClusterTest(**fields), HOSTS[:1], [], [])[-1]


def test_a_cleanup_claims_nothing():
    assert list_unproved(RunClusterTest(clean=True), [], [], []) == []
