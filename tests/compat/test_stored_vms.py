"""Nodes of today's code on the VMs of a cluster that lost power under a release.

What the release itself found in its archive is beside it. The values that follow from how the
archive was made (vms/make.py) are spelled out here, so that a wrong record cannot pass for right.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from tests.compat.enclosure import skip_without_enclosure
from tests.compat.stored_data import STORED_VMS, expectations, run_on
from tests.compat.vms.cluster import qemu_version
from tests.prerequisites import require_root


class Opened(NamedTuple):
    made: dict[str, Any]
    known: dict[str, Any]
    """What the release found."""
    found: dict[str, Any]
    """What today's code finds."""

    def unchanged(self, part: str) -> Any:
        assert self.found[part] == self.known[part]
        return self.found[part]


def _archives() -> Iterator[Any]:
    """The smallest cluster is enough for the quick tests."""
    for path in sorted(STORED_VMS.glob("*.tar.gz")):
        marks = () if path.name == "ca96932b.tar.gz" else pytest.mark.slow
        yield pytest.param(path, id=path.name, marks=marks)


@pytest.fixture(scope="module", params=[*_archives()])
def opened(request: pytest.FixtureRequest) -> Opened:
    skip_without_enclosure()
    record = json.loads(expectations(request.param).read_text())
    if "site" in record["made"]:
        require_root("a gateway's dnsmasq changes its user")
    return Opened(record["made"], record["known"], run_on(request.param, "tests.compat.vms.look"))


def test_the_cluster_opens_whole(opened: Opened) -> None:
    assert opened.unchanged("set aside") == []
    assert opened.unchanged("nodes")["node-b"]["cordon"]["cordoned"]
    assert len(opened.unchanged("etcd")["members"]) == 3
    assert set(opened.unchanged("tasks").values()) == {"done"}
    # Every guest boots once more than the disks that it got have counted.
    boots = {name: guest["boots"][0] for name, guest in opened.unchanged("guests").items()}
    assert boots == {"web": 4, "web-2": 3, "db": 2, "mail": 2}
    assert opened.unchanged("replica")["boots"][0] == 2
    assert opened.unchanged("restored disks")["boots"] == [3, 3]
    # Not tests of their own: each worker that got one would boot the cluster again.
    if "site" in opened.made:
        assert opened.unchanged("differs from its file") is False
        _assert_guest_networks_are_kept(opened)
        _assert_backups_are_kept(opened)
        _assert_tpm_trash_and_pools_are_kept(opened)


def _assert_guest_networks_are_kept(opened: Opened) -> None:
    backend, lan = (opened.unchanged("networks")[name] for name in ("backend", "lan"))
    assert backend["nodes"] == lan["nodes"] == ["node-a", "node-b", "node-c"]
    assert backend["nics"]["vault"]["addresses"] == ["10.20.0.5", "fd00:20::5"]
    assert lan["nics"]["shop"]["addresses"] == ["192.0.2.60"]
    assert [one["host_port"] for one in backend["nics"]["shop"]["publish"]] == [8443]
    shop, vault = (opened.unchanged("site VMs")[name] for name in ("shop", "vault"))
    assert sorted(shop["tags"]) == ["eu", "prod"]
    assert shop["nics"][0]["limit_bits_per_second"] == 100_000_000
    assert vault["policy"]["inbound"] == "deny"
    rules = [(one["traffic"], one["peer"]) for one in vault["rules"]]
    assert rules == [("tcp:5432", "shop"), ("icmp", "network:backend")]
    assert opened.unchanged("in the kernel")["firewall on"] == ["node-c"]


def _assert_backups_are_kept(opened: Opened) -> None:
    assert [one["name"] for one in opened.unchanged("targets")] == ["safe"]
    assert [one["keep_daily"] for one in opened.unchanged("schedules")] == [7]
    backups = opened.unchanged("backups")
    assert [(one["schedule"], one["incremental"], one["complete"]) for one in backups] == [
        ("nightly", False, True),
        (None, True, True),
    ]
    restored = opened.unchanged("restored backup")
    assert restored["disks"].keys() == {"root", "data"}
    assert restored["disks"] == opened.made["site"]["backed up"]
    assert (restored["boots"], restored["TPM boots"]) == ([3, 3], 3)


def _assert_tpm_trash_and_pools_are_kept(opened: Opened) -> None:
    vault = opened.unchanged("site VMs")["vault"]
    assert (vault["boots"], vault["TPM boots"]) == ([5, 5], 5)
    entries = {(one["vm"], one["reason"]) for one in opened.unchanged("trash")}
    assert entries == {("vault", "restore"), ("shop", "disk-remove")}
    assert opened.unchanged("restored trash") == {"boots": [4, 4], "TPM boots": 4}
    assert ("fast", "rbd:vms") in {(one["name"], one["path"]) for one in opened.unchanged("pools")}


def test_a_guest_runs_on_from_its_saved_memory(opened: Opened) -> None:
    if qemu_version() != opened.made["qemu"]:
        pytest.skip(f"the memory was saved by QEMU {opened.made['qemu']}")
    restored = opened.unchanged("restored memory")
    assert restored["counts on"]
    assert restored["boots"] == [1, 1]
