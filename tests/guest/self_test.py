"""`cluster test` on three hosts: it passes, and it names each planted fault. ``make test-release``.

The guests' lan has a switch of its own, so that its faults leave the nodes alone. It is a trunk,
whose tags need no VLAN support in the kernel. Each fault is on node-c.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.harness import python_command
from bench.lab.netns import Lab
from bench.network.cluster import SHARED_POOL, Cluster, Host
from guest.build import APPEND, build
from tests.lab.privilege import needs_lab
from tests.orchestration.checks.selftest.leftovers import checks_of, contents
from tests.prerequisites import overlay

pytestmark = [needs_lab, pytest.mark.timeout(900)]
A, B, C = NAMES = ("node-a", "node-b", "node-c")


def wire_up_guest_lan(cluster: Cluster) -> None:
    cluster.switch.configure("link add guests up type bridge")
    for host in cluster.hosts:
        cluster.switch.configure(
            f"link add {host.name} up master guests type veth peer name eth1 netns {host.namespace.name}"
        )
        host.namespace.configure("link add lan0 up type bridge", "link set eth1 master lan0 up")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    build(print)
    with tempfile.TemporaryDirectory() as directory, Lab() as lab:
        Path(directory).chmod(0o755)  # QEMU runs as another user
        cluster = Cluster(lab, Path(directory), {"vm.bridges": '["lan0"]'}, record=False)
        try:
            wire_up_guest_lan(cluster)
            cluster.host(C)._module = ("tests.guest.self_test_plants", directory)
            cluster.form()
            first = cluster.hosts[0]
            first.request("networks", {"name": "office", "bridge": "lan0", "trunk": "10,20"})
            first.request("networks", {"name": "backend", "subnets": ["10.20.0.0/24"]})
            location = str(cluster.root / "vault")
            first.request(
                "backup-targets", {"name": "vault", "location": location, "password": "x"}
            )
            yield cluster
        finally:
            print(cluster.logs())


@contextlib.contextmanager
def started(cluster: Cluster, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Run the command on node-a, and check that the cluster has afterwards what it had before."""
    first = cluster.hosts[0]
    before = contents(first.request, "vault")
    command = python_command("-m", "novacron", "cluster", "test", *arguments, *first.options)
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with first.namespace.spawn(command, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()
    assert contents(first.request, "vault") == before


def finish(cluster: Cluster, process: subprocess.Popen[str], status: int) -> Any:
    """Return the task, once the command has ended with *status*."""
    out, err = process.communicate()
    print(err, out, sep="")
    assert process.returncode == status
    tasks = cluster.hosts[0].request("tasks")["tasks"]
    return next(task for task in tasks if task["kind"] == "cluster.test")


def run_test(cluster: Cluster, *arguments: str, status: int) -> Any:
    with started(cluster, *arguments) as process:
        return finish(cluster, process, status)


def summaries(task: Any, status: str) -> str:
    return "\n".join(one["summary"] for one in task["result"]["checks"] if one["status"] == status)


@contextlib.contextmanager
def planted(cluster: Cluster, fault: str) -> Iterator[None]:
    (cluster.root / fault).touch()
    try:
        yield
    finally:
        (cluster.root / fault).unlink()


def restart(cluster: Cluster, host: Host, options: list[str]) -> None:
    host.stop()
    host.options = options
    host.start()
    host.wait_ready()
    cluster.wait_for_voters()


def test_a_sound_cluster_passes_and_its_report_names_nothing(cluster: Cluster) -> None:
    report = cluster.root / "report.json"
    task = run_test(cluster, "--report", str(report), status=0)
    passed = [one[0] for one in checks_of(task, "passed") + checks_of(task, "warning")]
    assert {("growth", "", A), ("growth", "", A, B)} <= {*checks_of(task, "passed")}
    assert {name: passed.count(name) for name in passed if name != "kvm"} == {
        **dict.fromkeys(("fsync", "boot", "cpu", "windows"), 3),
        "locks": 1,
        "fence": 1,
        "path": 1,
        "growth": 2,
        "pool": 6,
        "move": 4,
        "backup": 2,
        "network": 2,
        "migration": 6,
        "cleanup": 1,
    }
    assert summaries(task, "passed").count("clock and connection are right") >= 1
    assert len(json.loads(report.read_text())["checks"]) == len(task["result"]["checks"])
    for word in ("node-", "office", "backend", "vault", SHARED_POOL, "192.0.2", "novacron-test"):
        assert word not in report.read_text()


def test_the_speed_is_compared_on_every_host_and_once_in_a_shared_pool(cluster: Cluster) -> None:
    report = cluster.root / "report.json"
    checks = run_test(cluster, "--speed", "--report", str(report), status=0)["result"]["checks"]
    compared = [
        (one["check"], one["subject"], *one["nodes"])
        for one in checks
        if any(key.endswith("ratio") for key in one["figures"])
    ]
    disks = [*(("local", name) for name in NAMES), (SHARED_POOL, A)]
    assert sorted(compared) == sorted(
        [(check, "", name) for check in ("cpu-speed", "hashing", "memory") for name in NAMES]
        + [(check, *disk) for check in ("random-io", "sequential-io") for disk in disks]
        + [("network-speed", "office", *pair) for pair in ((A, B), (B, C), (C, A))]
    )
    assert [word for word in ("node-", "office", SHARED_POOL) if word in report.read_text()] == []


def test_a_dropped_page_is_found(cluster: Cluster) -> None:
    with planted(cluster, "dropped-page"):
        task = run_test(cluster, "--only", "migration", status=1)
    code = "migration.lost_pages"
    assert checks_of(task, "failed") == [("migration", code, A, C), ("migration", code, B, C)]
    assert "lost memory pages" in summaries(task, "failed")


def test_a_lacking_cpu_feature_is_named(cluster: Cluster) -> None:
    with planted(cluster, "no-aes"):
        task = run_test(cluster, "--only", "boot,migration", status=1)
    assert checks_of(task, "failed") == [
        ("cpu", "cpu.feature", C),
        ("migration", "migration.processor", A, C),
        ("migration", "migration.processor", B, C),
    ]
    assert all("aes" in line for line in summaries(task, "failed").splitlines())


def test_local_locks_are_named(cluster: Cluster, tmp_path: Path) -> None:
    host, options = cluster.host(C), cluster.host(C).options
    # This also creates the pool's files, which an overlay would remember to be missing.
    assert ("locks", "") in checks_of(run_test(cluster, "--only", "locks", status=0), "passed")
    with overlay(cluster.root / SHARED_POOL, tmp_path) as mount:
        restart(cluster, host, [*options, "--set", f'vm.pools={{"{SHARED_POOL}": "{mount}"}}'])
        try:
            task = run_test(cluster, "--only", "locks", status=1)
        finally:
            restart(cluster, host, options)
    assert checks_of(task, "failed") == [("locks", "locks.local")]
    assert f"only local on {C}" in summaries(task, "failed")
    assert task["result"]["checks"][0]["remedy"].startswith("Mount NFS there without nolock")


def test_a_small_mtu_is_measured(cluster: Cluster) -> None:
    cluster.switch.configure(f"link set {C} mtu 1400")
    try:
        task = run_test(cluster, "--only", "networks", status=1)
    finally:
        cluster.switch.configure(f"link set {C} mtu 1500")
    assert {*checks_of(task, "failed")} == {("network", "network.mtu", C)}
    assert "frames of 140" in summaries(task, "failed")  # Linux allows for a tag.


def test_a_missing_vlan_is_named(cluster: Cluster) -> None:
    chain = "type filter hook forward priority 0"
    rules = f'table bridge switch {{ chain ports {{ {chain}; oifname "{C}" vlan id 20 drop; }}; }}'
    cluster.switch.run(["nft", rules])
    try:
        task = run_test(cluster, "--only", "networks", status=1)
    finally:
        cluster.switch.run(["nft", "delete table bridge switch"])
    assert checks_of(task, "failed") == [("network", "network.vlan", C)]
    assert f"VLAN 20 is missing to and from {C}" in summaries(task, "failed")


def test_a_clone_is_tried_and_its_original_runs_on(cluster: Cluster) -> None:
    first = cluster.hosts[0]
    for file in build(print):
        first.novacron("image", "import", str(file), "--kind", "boot", "--name", file.name)
    spec = {"name": "dc1", "kernel": "kernel", "initrd": "initrd", "append": APPEND}
    spec |= {"memory_bytes": 2**28, "disk_bytes": 2**24, "nics": [{"network": "office"}]}
    first.run_task(f"nodes/{B}/vms", spec | {"protect": True, "autostart": "always"})
    pid = first.request("vms/dc1")["pid"]
    try:
        refused = run_test(cluster, "--power-cut", B, status=1)
        assert refused["error"]["why"] == "it has the VMs dc1"
        task = run_test(cluster, "--vm", "DC1", status=0)
        assert [one[0] for one in checks_of(task, "passed")] == [
            *("cleanup", "clone", "migration", "restore")
        ]
        assert first.request("vms/dc1")["pid"] == pid
    finally:
        first.request("vms/dc1", {"protect": False}, method="PATCH")
        first.run_task("vms/dc1?force=true", method="DELETE")


def test_a_power_cut_is_guided_and_loses_no_write(cluster: Cluster) -> None:
    host = cluster.without(cluster.hosts[0], cluster.gateway("backend"))[-1]
    with started(cluster, "--power-cut", host.name) as process:
        assert process.stderr is not None
        for line in process.stderr:
            print(line, end="")
            if line.startswith(f"Cut the power of {host.name} now"):
                host.power_off()
            elif line.startswith(f"Switch {host.name} on"):
                host.power_on()
        task = finish(cluster, process, 0)
    [check] = [one for one in task["result"]["checks"] if one["check"] == "fail-over"]
    assert (check["status"], check["figures"]["lost_writes"]) == ("passed", 0)
    assert check["figures"]["confirmed_writes"] > 0


def test_a_small_mtu_between_the_hosts_is_measured(cluster: Cluster) -> None:
    """The hosts have jumbo frames on a second network, and one port of its switch has not."""
    cluster.switch.configure("link add storage mtu 9000 up type bridge")
    for number, host in enumerate(cluster.hosts, 1):
        port = f"storage-{number} mtu 9000 up master storage"
        cluster.switch.configure(
            f"link add {port} type veth peer name eth2 mtu 9000 netns {host.namespace.name}"
        )
        host.namespace.configure(f"address add 10.0.1.{number}/24 dev eth2", "link set eth2 up")
    first = cluster.hosts[0]
    for number, name in enumerate(NAMES, 1):
        first.novacron("node", "address", name, "--second", f"10.0.1.{number}")
    cluster.switch.configure("link set storage-3 mtu 1500")
    try:
        task = run_test(cluster, "--only", "paths", status=1)
    finally:
        cluster.switch.configure("link set storage-3 mtu 9000")
        for name in NAMES:
            first.novacron("node", "address", name, "--remove")
    assert checks_of(task, "failed") == [("path", "path.packets_lost")]
    assert f"to {C}: packets of 9000 bytes are lost" in summaries(task, "failed")
    assert B not in summaries(task, "failed")
