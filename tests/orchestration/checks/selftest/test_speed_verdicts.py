"""`cluster test --speed` divides the right rates, invents none, and names only a lacking setting."""

from types import SimpleNamespace

import pytest
import trio

from novacron.orchestration.checks.selftest import speed_ratios, speed_verdicts
from novacron.orchestration.checks.selftest.host_loads import HostRates
from novacron.orchestration.checks.selftest.load_program import PROGRAM
from novacron.orchestration.checks.selftest.results import CheckError, Results
from novacron.orchestration.checks.selftest.speed_advice import Circumstances, explain
from novacron.orchestration.checks.selftest.speed_verdicts import judge, merge

GUEST = {"random-read": [1, 9000, 90000], "random-write": [2000] * 3}


def verdict(host, **seen):
    results = Results(print)
    judge(
        results.check("random-io", "a"), speed_ratios.RANDOM_IO, GUEST, host, Circumstances(**seen)
    )
    [check] = results.checks
    return check


def test_the_medians_are_divided_and_a_setting_is_named_only_for_a_gap():
    host = HostRates(rates={"random-read": [10000] * 3, "random-write": [4000, 1, 4000]})
    check = verdict(host, is_cached=True)
    assert (check["status"], check["remedy"]) == ("passed", "")
    assert (
        check["summary"]
        == "read 90 % (9,000 IOPS of 10,000 IOPS), write 50 % (2,000 IOPS of 4,000 IOPS)"
    )
    assert (check["figures"]["read_ratio"], check["figures"]["write_ratio"]) == (0.9, 0.5)


def test_a_gap_in_either_figure_is_a_warning():
    host = HostRates(rates={"random-read": [10000], "random-write": [4100]})
    check = verdict(host, is_cached=True)
    assert (check["status"], check["code"]) == ("warning", "speed.disk_cache")
    assert "--disk-cache direct" in check["remedy"]


def test_without_the_rates_of_the_host_there_is_neither_a_ratio_nor_a_pass():
    rounds = [HostRates(rates={"random-read": [1]}), HostRates(why_none="no device", remedy="look")]
    check = verdict(merge(rounds))
    assert (check["status"], check["remedy"]) == ("left_out", "look")
    assert check["summary"] == "read 9,000 IOPS, write 2,000 IOPS; no ratio: no device"
    assert [*check["figures"]] == [
        f"{verb}_guest_requests_per_second" for verb in ("read", "write")
    ]


def test_the_network_is_measured_in_bits():
    found = speed_ratios.compare(speed_ratios.NETWORK, {"send": [1e8]}, {"send": [1.25e9]})
    assert (found.summary, found.has_gap) == ("8 % (800 Mbit/s of 10.00 Gbit/s)", True)


@pytest.mark.parametrize(
    ("subject", "seen", "code", "setting"),
    [
        (
            speed_ratios.CPU,
            {"emulating_hosts": ["a"], "is_nested": True},
            "emulated",
            "vm.accelerator",
        ),
        (
            speed_ratios.HASHING,
            {"emulating_hosts": ["a"], "lacks_sha_ni": True},
            "emulated",
            "KVM on a",
        ),
        (speed_ratios.HASHING, {"lacks_sha_ni": True}, "cpu_model", "--cpu-model auto"),
        (speed_ratios.CPU, {"lacks_sha_ni": True, "is_cached": True}, "unexplained", "--report"),
        (speed_ratios.CPU, {"stolen_share": 0.3}, "busy_host", "--cpu-shares"),
        (speed_ratios.MEMORY, {"has_huge_pages": False}, "huge_pages", "transparent_hugepage"),
        (speed_ratios.MEMORY, {"numa_why": "no node had room"}, "numa", "--numa auto"),
        (speed_ratios.MEMORY, {"is_nested": True}, "nested", "itself a VM"),
        (speed_ratios.SEQUENTIAL_IO, {"is_cached": True}, "disk_cache", "--disk-cache direct"),
        (
            speed_ratios.LOOPBACK_NETWORK,
            {"is_user_network": True},
            "user_network",
            "network create",
        ),
        (speed_ratios.NETWORK, {"hosts_without_vhost": ["b"]}, "vhost_net", "vhost_net on b"),
        (speed_ratios.NETWORK, {"is_encrypted": True}, "encrypted", "--encryption off"),
        (speed_ratios.NETWORK, {"bridge": "br0"}, "uplink", "uplink of br0"),
    ],
)
def test_a_gap_names_the_setting_that_is_lacking(subject, seen, code, setting):
    cause = explain(subject, Circumstances(**seen))
    assert cause.code == f"speed.{code}"
    assert setting in cause.remedy


@pytest.mark.parametrize("program", ["/absent/loads", "/bin/echo"])
async def test_a_guest_without_these_loads_is_called_outdated(program, monkeypatch):
    async def shell(line):
        return (
            (await trio.run_process(["sh", "-c", line], capture_stdout=True))
            .stdout.decode()
            .strip()
        )

    monkeypatch.setattr(speed_verdicts, "GUEST_PROGRAM", str(PROGRAM))
    await speed_verdicts.require_loads(SimpleNamespace(shell=shell))
    monkeypatch.setattr(speed_verdicts, "GUEST_PROGRAM", program)
    with pytest.raises(CheckError, match="another release") as refused:
        await speed_verdicts.require_loads(SimpleNamespace(shell=shell))
    assert "novacron-test-guest of this release" in refused.value.remedy
