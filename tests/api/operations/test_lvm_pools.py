"""The operations on LVM pools, through REST and gRPC."""

from pathlib import Path

import pytest
import trio

from novacron.orchestration.storage.lvm.additions import Additions
from novacron.orchestration.storage.lvm.requests import AddLvmPool
from novacron.units import GIB, MIB
from tests.api.nodes import running
from tests.api.operations.test_every_operation import Rest
from tests.api.operations.test_every_operation import call as call
from tests.orchestration.storage.lvm.nodes import lun_with_hosts
from tests.vm.storage.lvm.service.slips import zero_start


@pytest.mark.slow
async def test_a_pool_is_added_grown_and_removed(
    call: Rest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add, seconds_left = Additions.add, []

    async def note_deadline(*arguments):
        seconds_left.append(trio.current_effective_deadline() - trio.current_time())
        return await add(*arguments)

    monkeypatch.setattr(Additions, "add", note_deadline)
    monkeypatch.setattr(AddLvmPool, "extra_seconds", 10**6)
    with lun_with_hosts(tmp_path / "lun", "a", size_bytes=8 * GIB) as (san, hosts):
        settings = {"vm.lvm_service": str(hosts["a"].socket)}
        async with running(tmp_path / "node", settings) as node, call.at(node):
            await call.fails("pool.grow", "vm.invalid", pool="local")
            added = await call("pool.add_lvm", name="san", device=hosts["a"].device)
            assert (added["driver"], added["shared"], added["failover"]) == ("lvm", False, False)
            assert seconds_left[0] > 10**5 or type(call) is not Rest  # gRPC has its own deadline.
            await trio.to_thread.run_sync(san.grow, 9 * GIB)
            assert (await call("pool.grow", pool="san"))["added_bytes"] == GIB
            await call.fails("pool.unlock", "vm.invalid", pool="san", lost_node="b")
            await call("pool.remove", pool="san")
            await call.fails("pool.read", "vm.not_found", pool="san")


@pytest.mark.slow
async def test_a_pool_is_restored_and_its_vm_adopted_by_another_cluster(
    call: Rest, tmp_path: Path
) -> None:
    with lun_with_hosts(tmp_path / "lun", "ab", size_bytes=8 * GIB) as (_, hosts):
        settings = {name: {"vm.lvm_service": str(host.socket)} for name, host in hosts.items()}
        shared = {"name": "san", "take_over": True, "preempt": True}
        async with running(tmp_path / "a", settings["a"]) as node, call.at(node):
            await call("pool.add_lvm", device=hosts["a"].device, **shared)
            vm = {"name": "db", "pool": "san", "memory_bytes": 64 * MIB, "disk_bytes": MIB}
            await call.task("vm.create", **vm, start=False)
            id = (await call("vm.read", vm="db"))["id"]
            zero_start(hosts["a"].device)
            listed = await call("pool.metadata", pool="san")
            assert (bool(listed["damage"]), listed["doubt"]) == (True, "")
            await call.fails("pool.restore", "vm.conflict", pool="san", version=1)
            assert (await call("pool.restore", pool="san"))["is_latest"]
            await call.task("vm.snapshot", vm="db", name="monday")
        async with running(tmp_path / "b", settings["b"]) as node, call.at(node):
            await call("pool.add_lvm", device=hosts["b"].device, **shared)
            assert [one["id"] for one in (await call("pool.former_vms", pool="san"))["vms"]] == [id]
            await call.task("pool.adopt", pool="san", vm="db")
            assert (await call("vm.snapshot.read", vm=id, snapshot="monday"))["current"]
            await call.fails("pool.adopt", "vm.not_found", pool="san", vm="db")
