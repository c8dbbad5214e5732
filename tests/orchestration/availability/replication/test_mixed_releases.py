"""A change that only a newer release understands, in a cluster whose other node is older."""

from __future__ import annotations

import pytest

from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes import own
from novacron.orchestration.storage.requests import LimitDisk
from novacron.vm.errors import VmConflictError
from novacron.vm.versions import FIRST_SPEC_VERSION, SPEC_VERSION
from tests.orchestration.qemu_host import MIB, create, state
from tests.orchestration.replicas import next_round
from tests.vm_names import vm_named

HOURLY = {"replicate_seconds": 3600, "disk_bytes": 4 * MIB}
OLD_B = PeerRelease("b", "b", FIRST_SPEC_VERSION, protects_vms=True)
NEW_C = PeerRelease("c", "c", SPEC_VERSION, protects_vms=True)


def assume_peers(monkeypatch, parts, *peers):
    monkeypatch.setattr(parts.admission.releases, "_peers", lambda: peers)


async def test_a_change_that_would_end_replication_is_refused(hosts, monkeypatch):
    monkeypatch.setattr(own, "SPEC_VERSION", FIRST_SPEC_VERSION)
    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "db", start=False, **HOURLY)
        assert (await next_round(a))["node"] == "b"
        before = vm_named(a.inventory, "db")
        with pytest.raises(VmConflictError, match="Upgrade b"):
            await a.vms.edit(EditVm(vm="db", protect=True))
        with pytest.raises(VmConflictError, match="Upgrade b"):
            await a.disks.limit(LimitDisk(vm="db", disk="root", limit_iops=500), "")
        # A newer node would need a full copy first.
        assume_peers(monkeypatch, a, OLD_B, NEW_C)
        with pytest.raises(VmConflictError, match="Upgrade b"):
            await a.vms.edit(EditVm(vm="db", protect=True))
        assert vm_named(a.inventory, "db") == before

        await a.vms.edit(EditVm(vm="db", cpus=2))
        await a.vms.edit(EditVm(vm="db", protect=True, replicate_seconds=0))


async def test_fail_over_needs_one_node_that_knows_the_new_setting(host, monkeypatch, tmp_path):
    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as a:
        await create(a, "db", start=False, pool="team", on_node_loss="restart")
        assume_peers(monkeypatch, a, OLD_B)
        with pytest.raises(VmConflictError, match="Upgrade b"):
            await a.vms.edit(EditVm(vm="db", protect=True))
        assume_peers(monkeypatch, a, OLD_B, NEW_C)
        await a.vms.edit(EditVm(vm="db", protect=True))
        assert not a.admission.releases.why_exposed(vm_named(a.inventory, "db"))

        # Once it is exposed anyway, a change loses nothing.
        assume_peers(monkeypatch, a, OLD_B)
        assert a.admission.releases.why_exposed(vm_named(a.inventory, "db"))
        await a.vms.edit(EditVm(vm="db", cpus=2))
        assert state(a, "db")["cpus"] == 2


async def test_a_replicated_vm_does_not_migrate_to_a_release_without_replicas(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "db", start=False, **HOURLY)
        assume_peers(monkeypatch, a, OLD_B._replace(protects_vms=False))
        with pytest.raises(VmConflictError, match="Upgrade b"):
            await a.migration.migrate(MigrateVm(vm="db", to="b"), "")
