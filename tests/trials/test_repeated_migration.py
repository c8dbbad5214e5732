"""A writing guest migrates with its disk again and again, under the QEMU that PATH finds first."""

from __future__ import annotations

import dataclasses
import sys
from pathlib import Path
from statistics import median

import pytest

from bench.vm.migration.hosts import Hosts, open_hosts
from bench.vm.migration.node_vm import NodeVm
from novacron.units import MIB
from tests.host.builds import PREVIOUS_RELEASE
from tests.lab.privilege import needs_lab
from tests.sampling import EVERY, soak_only
from tests.trials import writing_guest
from tests.trials.releases import runnable_release
from tests.trials.writing_guest import DISK_MIB, MEMORY_MIB, WritingGuest, build_initrd

pytestmark = [needs_lab, pytest.mark.slow]

RELEASES = ("3012f1f5", PREVIOUS_RELEASE, "290191266")
SETTINGS = {"dwcp.amst.migration_lanes": "4"}
MIGRATIONS = writing_guest.MIGRATIONS if EVERY else 2
LINKS_GBPS = (0, 0.5, 0)
"""A slow link makes the nodes compress. An odd number, so that each occurs in both directions."""


@pytest.mark.timeout(3600)
def test_nothing_is_lost() -> None:
    with open_hosts(SETTINGS) as hosts:
        migrate_repeatedly(hosts, MIGRATIONS)


@soak_only
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("commit", RELEASES)
def test_nothing_is_lost_to_and_from_an_earlier_release(commit: str, tmp_path: Path) -> None:
    release = runnable_release(commit)
    python = tmp_path / ".venv/bin/python"
    python.parent.mkdir(parents=True)
    python.write_text(f'#!/bin/sh\nPYTHONPATH={release} exec {sys.executable} "$@"\n')
    python.chmod(0o755)
    with open_hosts(SETTINGS, second_checkout=tmp_path) as hosts:
        # The nodes have not met yet, so the first would give the VM what the second lacks.
        earlier = {"vmgenid": False, "disk_cache": "cached", "nic_ring": 256}
        migrate_repeatedly(hosts, 2 * len(LINKS_GBPS), **earlier)
        mapped = [Path(f"/proc/{node.pid}/maps").read_text() for node in hosts.nodes]
        assert [str(release) in one for one in mapped] == [False, True]


def migrate_repeatedly(hosts: Hosts, count: int, **settings: object) -> None:
    boot_files = hosts.boot_files[0], build_initrd(hosts.folder / "initrd")
    spec = {"name": "web", "memory_bytes": MEMORY_MIB * MIB, "disk_bytes": DISK_MIB * MIB}
    vm = NodeVm(dataclasses.replace(hosts, boot_files=boot_files), spec | settings)
    vm.wait_booted()
    guest = WritingGuest(vm.run_shell)
    runs = []
    for number in range(count):
        hosts.cap_link(LINKS_GBPS[number % len(LINKS_GBPS)])
        runs.append(vm.migrate({}))
        assert guest.losses() == "", f"after migration {number + 1}"
    for key in "task_seconds", "downtime_ms", "reported_downtime_ms":
        each = [one[key] for one in runs]
        print(f"{key}: median {median(each):.2f}, at most {max(each):.2f}, n={len(each)}")

    # The guest does notice a loss.
    vm.run_shell("dd if=/dev/urandom of=/dev/vda bs=64k count=4 oflag=direct")
    assert "disk block" in guest.losses().partition("\n")[2]
