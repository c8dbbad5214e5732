"""Nodes of today's code on the VMs of a cluster that lost power under a release.

What the release itself found in its archive is beside it. The values that follow from how the
archive was made (vms/make.py) are spelled out here, so that a wrong record cannot pass for right.
"""

from __future__ import annotations

import json
from typing import Any, NamedTuple

import pytest

from tests.compat.enclosure import skip_without_enclosure
from tests.compat.stored_data import STORED_VMS, expectations, run_on
from tests.compat.vms.cluster import qemu_version

pytestmark = pytest.mark.timeout(600)


class Opened(NamedTuple):
    made: dict[str, Any]
    known: dict[str, Any]
    """What the release found."""
    found: dict[str, Any]
    """What today's code finds."""

    def unchanged(self, part: str) -> Any:
        assert self.found[part] == self.known[part]
        return self.found[part]


@pytest.fixture(scope="module", params=sorted(STORED_VMS.glob("*.tar.gz")), ids=lambda at: at.name)
def opened(request: pytest.FixtureRequest) -> Opened:
    skip_without_enclosure()
    record = json.loads(expectations(request.param).read_text())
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


def test_a_guest_runs_on_from_its_saved_memory(opened: Opened) -> None:
    if qemu_version() != opened.made["qemu"]:
        pytest.skip(f"the memory was saved by QEMU {opened.made['qemu']}")
    restored = opened.unchanged("restored memory")
    assert restored["counts on"]
    assert restored["boots"] == [1, 1]
