"""Today's code on the LVM pools, shared directory, source and OpenTofu state of a release.

What the release itself found in its archive is beside it. The values that follow from how the
archive was made (pools/make.py) are spelled out here, so that a wrong record cannot pass for right.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from bench import programs
from bench.tofu import build_provider
from novacron.units import GIB, MIB
from tests.compat.enclosure import skip_without_enclosure
from tests.compat.pools.cluster import fetch_sshd
from tests.compat.pools.luns import run_on_luns
from tests.compat.stored_data import STORED_POOLS, expectations
from tests.compat.vms.cluster import qemu_version
from tests.prerequisites import unavailable

pytestmark = [
    pytest.mark.slow,
    pytest.mark.root("attaches loop devices, and gives each node a network namespace"),
    pytest.mark.timeout(900),
    pytest.mark.parametrize(
        "archive", sorted(STORED_POOLS.glob("*.tar.gz")), ids=lambda path: path.name
    ),
]

Found = dict[str, Any]


def test_the_pools_and_their_vms_open_whole(archive: Path) -> None:
    skip_without_enclosure()
    try:
        fetch_sshd()
    except programs.MissingProgramError as error:
        unavailable(str(error))
    record = json.loads(expectations(archive).read_text())
    found, made = run_on_luns(archive, "tests.compat.pools.look"), record["made"]
    assert (found["set aside"], found["findings"]) == ([], [])
    assert found["kept"] == record["known"]
    # Not tests of their own: each worker that got one would boot the cluster again.
    _assert_lvm_pools_are_kept(found, made)
    _assert_failed_over_vms_run_and_migrate(found, made)
    _assert_the_import_ends(found, made)
    _assert_growth_is_kept(found, made)


def _assert_lvm_pools_are_kept(found: Found, made: Found) -> None:
    pools = found["kept"]["pools"]
    san, fast = pools["node-a"]["san"], pools["node-c"]["fast"]
    assert san == pools["node-b"]["san"]
    assert (san["driver"], san["shared"], san["no_failover"]) == ("lvm", True, "")
    assert (fast["driver"], fast["shared"]) == ("lvm", False)
    for name, pool in (("ledger", "san"), ("cache", "fast")):
        assert {disk["pool"] for disk in found["kept"]["vms"][name]["disks"]} == {pool}
        # Every guest boots once more than the disks that it got have counted.
        assert found[name] == {
            "root disk": made["root disk"],
            "now": [3, 3],
            "trash": [4, 4],
            "first snapshot": [2, 2],
        }


def _assert_failed_over_vms_run_and_migrate(found: Found, made: Found) -> None:
    for name, pool in (("db", "san"), ("mail", "team")):
        vm = found["kept"]["vms"][name]
        assert (vm["taken_from"], vm["node"]) == ("node-b", made["heirs"][name])
        assert vm["disks"][0]["pool"] == pool
    # A start on the lost node's return would have counted a fourth boot.
    assert found["failed over"] == found["migrated back"] == {"db": 3, "mail": 3}


def _assert_the_import_ends(found: Found, made: Found) -> None:
    """The source takes only the cluster's key, whose private half is sealed."""
    assert [one["state"] for one in found["kept"]["imports"]] == ["copying"]
    assert found["imported"] == {
        "boots": 2,
        "copy": {"source": "old", "vm": "shop", "limit_bytes_per_second": 8000, "halted": ""},
        "original before": ["lock: migrate", "onboot: 0"],
        "original after": ["onboot: 0"],
        "listed": [{"name": "shop", "imported_as": "shop"}],
        "disk": made["imported disk"],
    }


def _assert_growth_is_kept(found: Found, made: Found) -> None:
    vm = found["kept"]["vms"]["grown"]
    assert (vm["cpus"], vm["memory_bytes"]) == (3, 384 * MIB)
    assert (vm["max_cpus"], vm["max_memory_bytes"]) == (4, GIB)
    assert found["grown"] == {"boots": 2, "vCPUs": 3, "MiB": {"base": 384, "plugged": 0}}
    if qemu_version() == made["qemu"]:
        assert found["restored memory"] == {
            "boots": 1,
            "vCPUs": 2,
            "MiB": {"base": 128, "plugged": 128},
            "counts on": True,
        }


def test_the_opentofu_state_plans_no_change(archive: Path) -> None:
    skip_without_enclosure()
    try:
        programs.tofu()
        build_provider()
    except programs.MissingProgramError as error:
        unavailable(str(error))
    plan = run_on_luns(archive, "tests.compat.pools.tofu")
    assert "No changes." in plan["printed"], plan["printed"]
    resources = (
        *("backup_schedule.nightly", "grant.ada", "image.own", "network.back", "network.office"),
        *("project.store", "vm.vault", "vm.web"),
    )
    assert plan["actions"] == {f"novacron_{name}": ["no-op"] for name in resources}
