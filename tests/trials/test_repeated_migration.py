"""A writing guest migrates with its disk again and again, under the QEMU that PATH finds first."""

from __future__ import annotations

import dataclasses
from statistics import median

import pytest

from bench.vm.migration.hosts import open_hosts
from bench.vm.migration.node_vm import NodeVm
from novacron.units import MIB
from tests.lab.privilege import needs_lab
from tests.sampling import EVERY
from tests.trials import writing_guest
from tests.trials.writing_guest import DISK_MIB, MEMORY_MIB, WritingGuest, build_initrd

pytestmark = [needs_lab, pytest.mark.slow]

MIGRATIONS = writing_guest.MIGRATIONS if EVERY else 2
LINKS_GBPS = (0, 0.5, 0)
"""A slow link makes the nodes compress. An odd number, so that each occurs in both directions."""


@pytest.mark.timeout(3600)
def test_nothing_is_lost() -> None:
    with open_hosts({"dwcp.amst.migration_lanes": "4"}) as hosts:
        boot_files = hosts.boot_files[0], build_initrd(hosts.folder / "initrd")
        spec = {"name": "web", "memory_bytes": MEMORY_MIB * MIB, "disk_bytes": DISK_MIB * MIB}
        vm = NodeVm(dataclasses.replace(hosts, boot_files=boot_files), spec)
        vm.wait_booted()
        guest = WritingGuest(vm.run_shell)
        runs = []
        for number in range(MIGRATIONS):
            hosts.cap_link(LINKS_GBPS[number % len(LINKS_GBPS)])
            runs.append(vm.migrate({}))
            assert guest.losses() == "", f"after migration {number + 1}"
        for key in "task_seconds", "downtime_ms", "reported_downtime_ms":
            each = [one[key] for one in runs]
            print(f"{key}: median {median(each):.2f}, at most {max(each):.2f}, n={len(each)}")

        # The guest does notice a loss.
        vm.run_shell("dd if=/dev/urandom of=/dev/vda bs=64k count=4 oflag=direct")
        assert "disk block" in guest.losses().partition("\n")[2]
