"""The benchmark of guest networks. tests/trials runs its migrations and fail-overs."""

import json

import pytest

from bench import __main__ as entry
from bench.network.probe import longest_silence
from bench.network.subject import as_text
from tests.lab.privilege import needs_lab


def test_the_gap_is_the_longest_silence_that_overlaps_the_migration():
    replies = [0, 50, 51, 52, 60, 61, 64, 65, 100]
    assert longest_silence(replies, 53, 64.5) == 8
    assert longest_silence(replies, 60.5, 64.5) == 3
    assert longest_silence(replies, 53, 66) == 35


def test_a_negative_count_is_refused(capsys):
    assert entry.main(["network", "--migrations", "-1"]) == 1
    assert "negative" in capsys.readouterr().err


@needs_lab
@pytest.mark.slow
@pytest.mark.usefixtures("own_trio_threads")
def test_throughput_is_measured_through_the_filter_and_without_it(capsys):
    small = "--vms 3 --runs 1 --mib 8 --migrations 0 --failovers 0"
    assert entry.main(["network", "--json", *small.split()]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["ratio_to_bare"] > 0
    assert (result["migrations"], result["gateway_failover_s"]) == (0, None)
    assert "3 VMs" in as_text(result)
