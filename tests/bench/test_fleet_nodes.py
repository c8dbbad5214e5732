import json
import os
import shutil
import signal

import pytest

from bench import __main__ as entry
from bench.fleet import create_cost, real_nodes, subject
from bench.fleet.cpu_limit import CpuLimit
from bench.nodes.loopback_cluster import LoopbackCluster, child_pids, wait_until
from tests.sampling import soak_only


@pytest.mark.parametrize("slowdown", [0.8, 1.0, 1.3])
def test_a_change_of_the_idle_load_is_not_charged_to_the_creates(slowdown):
    idle = [[6.0, 60.0, 8.0], [7.5, 75.0, 10.0]]
    creating = [6.0 * slowdown + 4, 60.0 * slowdown + 5, 8.0 * slowdown]
    added = [create_cost.added_seconds(creating, idle, number) for number in (0, 1)]
    assert added == pytest.approx([4, 5])


@soak_only
@pytest.mark.slow
def test_a_cluster_of_real_nodes_is_compared_with_a_small_one(capsys):
    small = ["--nodes", "7", "--runs", "1", "--window", "2"]
    assert entry.main(["fleet", "--part", "nodes", *small, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["real"]["nodes"] == 7
    assert result["idle_percent"] > 0
    assert result["real"]["create_cpu_ms_small"] > 0
    assert "create_cpu_50_to_3" in subject.as_text(result)


@soak_only
@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="a cgroup needs root")
def test_a_starved_cluster_recovers(capsys):
    small = ["--nodes", "4", "--runs", "1", "--window", "4"]
    assert entry.main(["fleet", "--part", "recovery", *small, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["recovered_s"] is not None
    assert result["recovery"]["vms_taken"] == 0
    assert result["recovery"]["starved_cores"] < result["recovery"]["needed_cores"]


@pytest.mark.parametrize("is_repeated", [False, True])
def test_sigterm_does_not_interrupt_the_removal_of_the_cgroup(tmp_path, is_repeated):
    class InDirectory(CpuLimit):
        def __init__(self):
            self._parent, self._is_v1 = tmp_path, False

        def _empty_and_remove(self, group):
            signal.raise_signal(signal.SIGTERM)
            shutil.rmtree(group)
            return True

    def starve():
        with InDirectory().applied([], 0.1):
            if is_repeated:
                signal.raise_signal(signal.SIGTERM)
                pytest.fail("the bench went on")

    with pytest.raises(SystemExit, match="143"):
        starve()
    assert not list(tmp_path.iterdir())


@soak_only
@pytest.mark.slow
def test_failed_renewals_are_read_from_a_nodes_metrics(tmp_path):
    with LoopbackCluster(tmp_path, {}) as cluster:
        cluster.form()
        address = cluster.nodes[0].address("metrics")
        before = real_nodes.renewal_failures(address)
        for number in (1, 2):
            for pid in child_pids(cluster.nodes[number].process.pid):
                os.kill(pid, signal.SIGSTOP)  # Their etcd, and with it the quorum.
        wait_until(lambda: real_nodes.renewal_failures(address) > before + 1, "failed renewals")
        cluster.kill()
