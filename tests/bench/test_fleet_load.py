import json

import pytest

from bench import __main__ as entry
from bench.fleet import load, subject
from tests.sampling import soak_only


@pytest.mark.parametrize(
    "options", [["--hosts", "5", "--vms", "50"], ["--vms", "150"], ["--failover-hosts", "2"]]
)
def test_sizes_that_do_not_fit_are_refused(options, capsys):
    assert entry.main(["fleet", "--part", "load", *options]) != 0
    assert "must be" in capsys.readouterr().err


@pytest.mark.slow
def test_the_vms_of_peers_are_listed_and_fail_over(capsys, monkeypatch):
    monkeypatch.setattr(load, "LISTS_PER_RUN", 1)
    small = ["--hosts", "7", "--vms", "21", "--runs", "1", "--window", "0.5"]
    assert entry.main(["fleet", "--part", "load", *small, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["list_10000_ms"] > 0
    # No VM may get a new owner before the lease has ended.
    assert 0 < result["load"]["failover_first_vm_decided_s"] <= result["failover_100_vms_decided_s"]
    assert result["load"]["unserved_calls"] == {}
    assert "list_changed_ms" in subject.as_text(result)


@soak_only
@pytest.mark.slow
def test_peers_keep_their_vms_through_a_power_cut(capsys):
    # The boots take 45 s, so the last ends well over a lease after the majority is back.
    small = ["--hosts", "15", "--vms", "45", "--window", "15"]
    assert entry.main(["fleet", "--part", "power-cut", *small, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["power_cut"]["vms_kept"] == 36
