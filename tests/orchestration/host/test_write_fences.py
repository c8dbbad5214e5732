"""A shared directory has a fence only if every host that mounts it has one."""

from types import SimpleNamespace

import pytest

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.host.write_fences import HostReport, MountReport, WriteFences, judge
from novacron.vm.storage.pool import Pool
from novacron.vm.versions import FENCE_SPEC_VERSION

PASSED = MountReport(locks="passed", lease_seconds=20)
NFS_3 = MountReport(problem="it is NFS 3 instead of NFS 4")


def host(mount, watchdog_seconds=0.0):
    return HostReport(pools={"team": mount}, watchdog_seconds=watchdog_seconds)


def test_locks_fence_for_the_longest_lease_or_watchdog():
    slower = PASSED.model_copy(update={"lease_seconds": 90})
    assert judge("team", {"a": host(PASSED, 10), "b": host(slower, 10)})[:2] == ("locks", 90)
    assert judge("team", {"a": host(PASSED, 42), "b": host(PASSED)}).seconds > 42


@pytest.mark.parametrize(
    ("mount", "why"),
    [
        (NFS_3, "on b, it is NFS 3 instead of NFS 4"),
        (MountReport(locks="local"), "on b, its file locks do not stop the other hosts"),
        (MountReport(), "on b, its file locks have not been tested"),
    ],
)
def test_one_host_without_working_locks_ends_the_fence_and_is_named(mount, why):
    fencing = judge("team", {"a": host(PASSED), "b": host(mount)})
    assert fencing.kind == "none"
    assert fencing.risk.startswith(f"pool team has no fence: {why}")
    assert "vm.watchdog" in fencing.risk


def test_watchdogs_fence_only_if_every_host_has_one_and_for_longer_than_the_slowest():
    fencing = judge("team", {"a": host(NFS_3, 10), "b": host(NFS_3, 60)})
    assert fencing.kind == "watchdog"
    assert fencing.seconds > 60
    assert "b has no watchdog" in judge("team", {"a": host(NFS_3, 10), "b": host(NFS_3)}).risk


async def test_an_older_release_ends_the_fence_and_a_node_without_the_pool_does_not(tmp_path):
    def fence_with(spec_version):
        reports = {"a": host(PASSED), "b": HostReport(), "removed": host(NFS_3)}
        releases = [PeerRelease("b", "node-b", spec_version, True)]
        context = SimpleNamespace(
            own=Node("a", "node-a"),
            peers=SimpleNamespace(all_nodes=lambda: [Node("b", "node-b")]),
            cluster=SimpleNamespace(view=lambda collection: reports),
            hooks=SimpleNamespace(peer_releases=SimpleNamespace(loaded=lambda: releases)),
        )
        return WriteFences(context).of_pool(Pool("team", tmp_path, shared=True))

    assert fence_with(FENCE_SPEC_VERSION).kind == "locks"
    risk = fence_with(FENCE_SPEC_VERSION - 1).risk
    assert "node-b runs an older release" in risk
    assert risk.endswith("upgrade node-b")
