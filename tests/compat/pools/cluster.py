"""What making and opening the stored pools share: three nodes and a source."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from bench.lab.netns import Lab
from bench.programs import unpacked_from_debian
from tests.compat.enclosure import ROOT
from tests.compat.stored_nodes import Known, StoredNode, killed_at_the_end
from tests.compat.vms.cluster import NAMES, run_task, running, serving_voters, start_together
from tests.compat.vms.guest import next_report
from tests.compat.vms.hosts import connect_hosts
from tests.vm.sources.stand_in_lab import ProxmoxHost
from tests.waiting import wait_until

POOLS = {"node-a": {"san", "team"}, "node-b": {"san", "team"}, "node-c": {"fast", "team"}}
"""Beside `local`: the shared LVM pool, the local one, and the shared directory."""

TEAM = ROOT / "team"
SOURCE = ROOT / "old"
ORIGINAL = "100"
"""The id of the source's only VM."""
ORIGINAL_CONFIGURATION = SOURCE / f"{ORIGINAL}.conf"
"""A copy, since the source's /etc ends with it."""


@contextmanager
def connected_nodes() -> Iterator[list[StoredNode]]:
    with killed_at_the_end(*NAMES) as nodes:
        connect_hosts(*nodes)
        yield nodes


def fetch_sshd() -> None:
    """Call before the enclosure, from which the source could not download it."""
    if not shutil.which("/usr/sbin/sshd"):
        unpacked_from_debian("openssh-server")


@contextmanager
def source_host(client: StoredNode) -> Iterator[ProxmoxHost]:
    """The stand-in for Proxmox VE behind a real sshd, at the same address every time."""
    with Lab() as lab, ProxmoxHost(SOURCE, lab, client.namespace) as host:
        if ORIGINAL_CONFIGURATION.exists():
            host.configuration(ORIGINAL).write_text(ORIGINAL_CONFIGURATION.read_text())
        yield host


def start_cluster(*nodes: StoredNode) -> None:
    start_together(*nodes)
    wait_until(lambda: len(serving_voters(nodes[0])) == len(nodes), "all voters", every=0.2)
    wait_for_pools(*nodes)


def wait_for_pools(*nodes: StoredNode) -> None:
    def has_pools(node: StoredNode) -> bool:
        pools = node.ask("pools")["pools"]
        return POOLS[node.name] <= {one["name"] for one in pools if one["state"] == "available"}

    wait_until(lambda: all(map(has_pools, nodes)), "the pools", every=0.3)


def wait_until_idle(node: StoredNode) -> None:
    """A restore leaves a merge behind, during which the VM cannot be changed."""
    wait_until(
        lambda: all(one["finished_at"] for one in node.ask("tasks")["tasks"]),
        f"the tasks of {node.name}",
        every=0.2,
    )


def protected(node: StoredNode, name: str) -> Known:
    """The view of a VM, once it runs and could fail over."""
    running(node, name)
    wait_until(lambda: not node.ask(f"vms/{name}")["exposed"], f"{name}'s lease", every=0.2)
    return running(node, name)


def boot_once(node: StoredNode, name: str) -> list[int]:
    """Start a stopped VM, and stop it again. Returns the boots that its disks have counted."""
    run_task(node, "POST", f"vms/{name}/start", {})
    boots = next_report(running(node, name)).boots
    run_task(node, "POST", f"vms/{name}/stop", {"force": True})
    return boots
