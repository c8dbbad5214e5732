"""What ``cluster maintain`` and a drain need from real nodes: claims, boot ids and the quorum."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from novacron.api.operations import condition
from novacron.cli.cluster.maintain import host_watch
from novacron.cluster.maintenance import why_stop_costs_quorum
from novacron.cluster.state.component import StateComponent
from novacron.environment.host_boot import host_uptime_seconds
from novacron.environment.host_files import HostFiles
from tests.api.conftest import PEER_SECONDS
from tests.integration.commands import run_here


def status_of(states: str, own_id: str = "0") -> dict:
    """A cluster status with a member for each letter: voter that Serves, is Down, or a Learner."""
    voters = [
        {
            "node_id": own_id if number == 0 else str(number),
            "name": f"node-{number}",
            "role": "copy" if state == "L" else "voter",
            "state": "down" if state == "D" else "serves",
        }
        for number, state in enumerate(states)
    ]
    return {"voters": voters}


async def novacron(node, *words):
    return await trio.to_thread.run_sync(run_here, *words, "--data-dir", str(node.directory.root))


@pytest.mark.parametrize("states", ["S", "SL", "SS", "SSS", "DSS", "LSSD", "SSSSD", "DSSSD"])
def test_a_node_that_the_quorum_can_spare_or_always_needs_gets_no_warning(states):
    assert not why_stop_costs_quorum(status_of(states), "0")


@pytest.mark.parametrize("states", ["SSD", "SDD", "SSDL", "SSSD", "SSSDD"])
def test_the_warning_names_the_voters_to_bring_back(states):
    assert f"node-{states.index('D')}" in why_stop_costs_quorum(status_of(states), "0")
    assert not why_stop_costs_quorum(status_of(states), "no voter")


async def test_a_drain_and_its_dry_run_warn_of_the_quorum(pair, monkeypatch):
    states = "SSD"

    async def describe(self):
        return status_of(states, pair.b.id)

    monkeypatch.setattr(StateComponent, "describe", describe)
    for option in ("--dry-run", "--quiet"):
        done = await novacron(pair.a, "node", "drain", "b", option)
        assert (done.status, "quorum" in done.err) == (0, True)
    states = "SSS"
    for option in ("--dry-run", "--quiet"):
        assert (await novacron(pair.a, "node", "drain", "b", option)).err == ""


async def test_real_nodes_are_maintained_and_keep_their_vms(pair, web_on_b, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("novacron.cli.cluster.maintain.rollout.CLAIM_SECONDS", 0)
    command = f"echo {{host}} >> {tmp_path}/hosts"
    done = await novacron(pair.a, "cluster", "maintain", "--run", command)
    assert done.status == 0, done.err
    assert (tmp_path / "hosts").read_text() == "b\na\n"
    assert [vm["name"] for vm in (await pair.b.get("vms"))["vms"]] == ["web"]
    assert (await novacron(pair.a, "node", "drain", "b")).status == 0
    assert "web" in (await novacron(pair.a, "node", "undrain", "b")).out


async def test_a_real_voter_with_a_full_disk_stops_the_run(pair, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("novacron.cli.cluster.maintain.rollout.CLAIM_SECONDS", 0)
    monkeypatch.setattr("novacron.cli.cluster.maintain.rollout.CHECK_SECONDS", 0)
    monkeypatch.setattr(condition, "MEASURE_SECONDS", PEER_SECONDS)
    full = condition.measure_space(str(tmp_path))._replace(free_bytes=0)
    monkeypatch.setattr(condition, "measure_space", lambda path: full)

    async def miss_the_deadline(*args):
        """Leave the peers' conditions out of the list, so that the command must ask for them."""

    monkeypatch.setattr(condition.PeerConditions, "query", miss_the_deadline)
    words = ("cluster", "maintain", "b", "--run", f"touch {tmp_path}/ran")
    for node in (pair.a, pair.b):
        done = await novacron(node, *words)
        assert (done.status, (tmp_path / "ran").exists()) == (1, False)
        assert "voter a is critical: the data directory's disk is full" in done.err
    done = await novacron(pair.a, *words, "--ignore-critical", "a")
    assert (done.status, (tmp_path / "ran").exists()) == (0, True), done.err


async def test_a_real_node_that_stops_during_its_drain_is_reported(
    pair, web_on_b, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("novacron.cli.cluster.maintain.rollout.CLAIM_SECONDS", 0)
    monkeypatch.setattr(host_watch, "RECONNECT_TIMEOUT_SECONDS", 4.0)
    follow = host_watch.HostWatch.follow

    def stop_and_follow(watch, task):
        trio.from_thread.run(pair.b.real.stop)
        return follow(watch, task)

    monkeypatch.setattr(host_watch.HostWatch, "follow", stop_and_follow)
    done = await novacron(pair.a, "cluster", "maintain", "b", "--run", f"touch {tmp_path}/ran")
    assert (done.status, (tmp_path / "ran").exists()) == (1, False)
    assert "b is down: no other node sees it" in done.out
    for words in ("novacron: b is down", "VM web: ", "run the same command again to resume"):
        assert words in done.err


async def test_only_one_run_can_claim_a_node_but_the_operator_can_end_the_claim(node):
    statuses = {}

    async def cordon(reason, operation="cordon"):
        async with node.client() as client:
            response = await client.post(f"node/{operation}", json={"reason": reason})
        statuses[reason] = response.status_code
        return response.status_code

    async with trio.open_nursery() as nursery:
        for run in "12":
            nursery.start_soon(cordon, f"cluster maintain {run}")
    assert sorted(statuses.values()) == [200, 409]
    winner, loser = sorted(statuses, key=statuses.get)
    assert [await cordon(winner), await cordon(loser, "drain")] == [200, 409]
    assert [await cordon("new disks"), await cordon(loser)] == [200, 200]


async def test_the_status_has_the_kernels_boot_id(node):
    status = await node.get("status")
    boot_id = await trio.Path("/proc/sys/kernel/random/boot_id").read_text()
    assert status["host_boot_id"] == boot_id.strip() != status["boot_id"]


def test_a_containers_uptime_begins_with_its_first_process(tmp_path: Path, monkeypatch):
    monkeypatch.setattr("novacron.environment.host_boot.clock", SimpleNamespace(boot=lambda: 500.0))
    assert host_uptime_seconds(HostFiles(str(tmp_path))) == 500
    (tmp_path / "proc/1").mkdir(parents=True)
    (tmp_path / "proc/1/stat").write_text(
        f"1 (an) init) S {'0 ' * 18}{400 * os.sysconf('SC_CLK_TCK')} 0"
    )
    assert host_uptime_seconds(HostFiles(str(tmp_path))) == 100
