"""Replicas, with real QEMUs. ``test_failover.py`` has a machine go on from one."""

from __future__ import annotations

import json
import math
import threading
from contextlib import AsyncExitStack
from unittest.mock import AsyncMock

import pytest
import trio

from novacron.orchestration.availability.replication import (
    blocks,
    frames,
    leftovers,
    replica_store,
    service,
)
from novacron.orchestration.availability.replication.requests import CloneReplica
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.frame.peers import PeerStartingError
from novacron.orchestration.frame.requests import DeleteVm, EditVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.storage.images.requests import RebuildVm
from novacron.orchestration.storage.requests import (
    AddDisk,
    DeleteSnapshot,
    RemoveDisk,
    ResizeDisk,
    RestoreSnapshot,
    TakeSnapshot,
)
from novacron.orchestration.vms.replica_status import Replicated
from novacron.vm.devices import pci
from novacron.vm.errors import VmConflictError
from novacron.vm.live.point_in_time import data_disks
from novacron.vm.spec import Nic
from novacron.vm.storage import qemu_img, replica_files, volumes
from tests.listing import matching
from tests.orchestration.qemu_host import (
    MIB,
    Host,
    bring,
    create,
    disk_path,
    ended,
    state,
    until,
)
from tests.orchestration.replicas import content, hurry, next_round, write
from tests.vm_names import has_vm, vm_named

BLOCK = frames.BLOCK_BYTES
HOURLY = {"replicate_seconds": 3600, "disk_bytes": 4 * MIB}


@pytest.fixture(autouse=True)
def without_pauses(monkeypatch):
    monkeypatch.setattr(service, "POLL_INTERVAL_SECONDS", 0.02)
    monkeypatch.setattr(service, "BACKOFF_SECONDS", 0.05)
    monkeypatch.setattr(service, "MAX_BACKOFF_SECONDS", 0.2)


def disks(parts, name="db"):
    machine = vm_named(parts.inventory, name)
    return {disk.name: content(disk_path(parts, disk)) for disk in data_disks(machine)}


async def replica(parts):
    """The disks that the machine would go on from."""
    store = parts.replication.replica_store
    [last] = store.rounds()
    async with store.open_replica(last.machine) as (machine, _):
        pool = parts.pools.get("local")
        return {
            disk.name: content(pool.path_of(replica_files.replica_file(machine.id, disk)))
            for disk in data_disks(machine)
        }


def held_files(parts):
    return matching(parts.pools.get("local").path, "replicas/*/*")


async def do(parts, action, request):
    return await ended(parts, await action(request, "test"))


async def test_a_replica_follows_its_disks_and_only_changes_are_sent(hosts):
    async with hosts[0].running() as a, hosts[1].running() as b:

        async def sent():
            found = (await next_round(a))["sent_bytes"]
            assert await replica(b) == disks(a)
            return found

        await create(a, "db", **HOURLY)
        assert await sent() == 0
        await write(a, "write -P 1 0 2M")
        assert await sent() == 2 * MIB
        # The same bytes again: only QEMU's bitmap knows of them, a comparison would send nothing.
        await write(a, "write -P 1 512 512")
        await write(a, "discard 1M 128k")
        assert await sent() == BLOCK

        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="one", memory=False))
        assert await sent() == 0
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="two", memory=False))
        await write(a, "write -P 2 3M 4k")
        await do(a, a.snapshots.delete, DeleteSnapshot(vm="db", snapshot="two"))
        await do(a, a.disks.resize, ResizeDisk(vm="db", disk="root", size_bytes=20 * MIB))
        await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
        await write(a, "write -P 3 9M 10M")
        await write(a, "write -P 4 0 4k", "data")
        await sent()

        await write(a, "write -z 9M 1M")
        await do(a, a.commands.stop, StopVm(vm="db", force=True))
        assert await sent() == 0
        await do(a, a.disks.remove, RemoveDisk(vm="db", disk="data"))
        await do(a, a.snapshots.restore, RestoreSnapshot(vm="db", snapshot="one"))
        await sent()
        assert len(held_files(b)) == 1

        await a.vms.edit(EditVm(vm="db", replicate_seconds=0))
        await until(lambda: not held_files(b), "its removal")


@pytest.mark.slow
async def test_a_replica_has_the_whole_system_from_before_or_after_a_rebuild(hosts, tmp_path):
    async with hosts[0].running() as a, hosts[1].running() as b:
        (tmp_path / "image").write_bytes(b"\7" * MIB)
        await bring(a, "image", tmp_path / "image", "disk")
        await two_disks(a)
        await write_both(a, 5)
        await next_round(a)
        before, store = vm_named(a.inventory, "db"), b.replication.replica_store
        [earlier] = store.rounds()
        keys = {"user_data": "#cloud-config\nhostname: new\n", "force": True, "timeout": 0}
        await do(a, a.rebuilds.rebuild, RebuildVm(vm="db", image="image", **keys))
        after = vm_named(a.inventory, "db").model_copy(update={"append": "root=/dev/vda2"})
        old = store._spec_from_replica(after, earlier)
        assert (old.provisioning(), old.append) == (before.provisioning(), before.append)
        assert [disk.id for disk in old.disks] == [disk.id for disk in before.disks]

        await next_round(a)
        assert await replica(b) == disks(a)
        assert (disks(a)["root"][0], disks(a)["data"][0], len(held_files(b))) == (7, 5, 2)


class Gate:
    """Holds rounds up between their first and their second disk."""

    def __init__(self, monkeypatch):
        self.wait_connected, self.opened = trio.Event(), trio.Event()
        self.breaks = False
        send = blocks.ReplicaSender.send

        async def held(sender, number, view):
            if number:
                self.wait_connected.set()
                await self.opened.wait()
                if self.breaks:
                    raise trio.BrokenResourceError("the line is cut")
            await send(sender, number, view)

        monkeypatch.setattr(blocks.ReplicaSender, "send", held)

    async def catch(self, parts):
        self.wait_connected, self.opened = trio.Event(), trio.Event()
        # Unlike a task, this keeps no round from slipping in first and hanging at the gate.
        with trio.move_on_after(10):
            await hurry(parts)
        await self.wait_connected.wait()


async def two_disks(parts):
    await create(parts, "db", **HOURLY)
    await do(parts, parts.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
    await next_round(parts)


async def write_both(parts, byte):
    for disk in ("root", "data"):
        await write(parts, f"write -P {byte} 0 4k", disk)
        await write(parts, f"write -P {byte} {byte * BLOCK} 4k", disk)
    return disks(parts)


@pytest.mark.slow
async def test_what_a_guest_discards_is_not_read(hosts, monkeypatch):
    read, send_ranges = [], blocks.ReplicaSender._send_ranges

    async def note(self, disk, number, ranges):
        read.extend(length for _, length, action in ranges if action != frames.Action.ZERO)
        return await send_ranges(self, disk, number, ranges)

    async with hosts[0].running() as a, hosts[1].running() as b:
        vm = await create(a, "db", **HOURLY | {"disk_bytes": 64 * MIB})
        await write(a, "write -P 1 0 2M")
        await next_round(a)
        monkeypatch.setattr(blocks.ReplicaSender, "_send_ranges", note)
        async with a.replication.interrupted(vm.id):
            await write(a, "discard 1M 63M")
            await write(a, "write -P 2 30M 64k")
        await next_round(a)
        assert (read, await replica(b)) == ([BLOCK], disks(a))

        async with a.replication.interrupted(vm.id):
            await write(a, "discard 0 64M")
            await write(a, "write -P 3 40M 64k")
            monkeypatch.setattr(a.replication, "_vm_if_round_due", lambda *_: None)
        await do(a, a.commands.stop, StopVm(vm="db", force=True))
        monkeypatch.delattr(a.replication, "_vm_if_round_due")
        await next_round(a)
        assert (read, await replica(b)) == ([BLOCK, BLOCK], disks(a))


@pytest.mark.slow
async def test_a_replica_shows_one_moment_however_a_round_ends(hosts, monkeypatch):
    async with hosts[1].running() as b:
        async with hosts[0].running() as a:
            await two_disks(a)
            gate = Gate(monkeypatch)

            # The guest writes on while a round hangs, and nothing of that is in it.
            first, before = await write_both(a, 1), state(a, "db")["replica"]
            await gate.catch(a)
            await write_both(a, 2)
            gate.opened.set()
            await until(lambda: state(a, "db")["replica"] != before, "the round's end")
            assert await replica(b) == first

            gate.breaks = True
            await hurry(a)
            await until(lambda: "the line is cut" in state(a, "db")["replica"]["why"], "the cut")
            assert await replica(b) == first
            gate.breaks = False

            # A task does not wait for a round; then the node dies in one, without tidying up.
            await gate.catch(a)
            await do(a, a.disks.resize, ResizeDisk(vm="db", disk="data", size_bytes=2 * MIB))
            await gate.catch(a)
            last = await write_both(a, 3)
            a.replication._release_disk_snapshot = AsyncMock()
        assert await replica(b) == first
        gate.opened.set()
        async with hosts[0].running() as a:
            assert (await next_round(a))["why"] == ""
            assert await replica(b) == last
            await until(lambda: not matching(hosts[0].root, "**/*.scratch"), "tidying up")


async def test_a_holder_that_dies_between_two_disks_has_the_whole_round(hosts, monkeypatch):
    async with hosts[0].running() as a:
        with monkeypatch.context() as patch:
            async with hosts[1].running() as b:
                await two_disks(a)
                await replica(b)
                fold, died = replica_files._commit, trio.Event()

                async def fold_one(pools, pool, file):
                    if "data." in file:
                        died.set()
                        raise OSError("the power is gone")
                    await fold(pools, pool, file)

                patch.setattr(replica_files, "_commit", fold_one)
                wanted = await write_both(a, 1)
                await next_round(a)
                await died.wait()
        async with hosts[1].running() as b:
            assert await replica(b) == wanted


@pytest.mark.slow
async def test_a_long_commit_does_not_cost_the_holder_its_replica(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running() as b:
        vm = await create(a, "db", **HOURLY)
        await next_round(a)
        await replica(b)
        commit, may_end = replica_files._commit, trio.Event()

        async def commit_slowly(*arguments):
            await may_end.wait()
            await commit(*arguments)

        monkeypatch.setattr(replica_files, "_commit", commit_slowly)
        monkeypatch.setattr(replica_store, "COMMIT_WAIT_SECONDS", 0.01)
        await write(a, "write -P 1 0 1M")
        await next_round(a)
        await until(lambda: b.replication.replica_store._commits, "the commit")
        await hurry(a)
        await until(lambda: "being committed" in state(a, "db")["replica"]["why"], "the refusal")
        rounds = a.replication._rounds[vm.id]
        assert (rounds.failing_since, rounds.failures) == (math.inf, {})
        may_end.set()
        assert (await next_round(a))["why"] == ""
        assert await replica(b) == disks(a)


@pytest.mark.slow
async def test_a_stalled_commit_is_abandoned_and_counts_against_the_holder(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running() as b:
        vm = await create(a, "db", **HOURLY)
        await next_round(a)
        await replica(b)
        store, commit = b.replication.replica_store, replica_files._commit
        may_flush, may_end = threading.Event(), trio.Event()

        async def commit_later(*arguments):
            await may_end.wait()
            await commit(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(qemu_img, "commit", AsyncMock())
            patch.setattr(replica_files, "sync", lambda path: may_flush.wait())
            patch.setattr(replica_files, "COMMIT_STALL_SECONDS", 0.01)
            try:
                await write(a, "write -P 1 0 1M")
                await next_round(a)
                await until(lambda: store._stalled, "the end of the commit")
            finally:
                may_flush.set()
            assert qemu_img.commit.call_args.kwargs["stall_seconds"] == 0.01

        # The next attempt hangs too. In production, the request that began it has timed out.
        async def attempt_again():
            async with store._lock_replica(vm.id):
                await store._commit_last_round(vm.id)

        monkeypatch.setattr(replica_files, "_commit", commit_later)
        monkeypatch.setattr(replica_store, "COMMIT_WAIT_SECONDS", 0.01)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(attempt_again)
            await until(lambda: store._commits, "the second attempt")
            await hurry(a)
            await until(lambda: "has stalled" in state(a, "db")["replica"]["why"], "the refusal")
            assert a.replication._rounds[vm.id].failing_since < math.inf
            may_end.set()
        assert (await next_round(a))["why"] == ""
        assert await replica(b) == disks(a)
        assert not store._stalled


async def test_a_replica_follows_its_machine_and_leaves_a_node_that_fails(
    hosts, new_data_directory, monkeypatch
):
    hosts.append(Host(new_data_directory().root))
    hosts[2].peers = hosts[0].peers.board.node("c")
    async with AsyncExitStack() as stack:
        a, b, c = [await stack.enter_async_context(host.running()) for host in hosts]
        await create(a, "db", **HOURLY)
        await write(a, "write -P 1 0 1M")
        before = await next_round(a)
        assert before["node"] == "b"
        during_rounds = []

        def note_replica(*place):
            if place == ("vm.replica", "stream") and has_vm(c, "db"):
                during_rounds.append(state(c, "db")["replica"])

        hosts[0].peers.board.passing = note_replica
        await do(a, a.migration.migrate, MigrateVm(vm="db", to="c"))
        await until(
            lambda: (state(c, "db")["replica"]["copied_at"] or 0) > before["copied_at"],
            "a round from there",
        )
        assert during_rounds[0] == before
        assert state(c, "db")["replica"].items() >= {"node": "b", "sent_bytes": 0}.items()

        await do(c, c.migration.migrate, MigrateVm(vm="db", to="b"))
        assert (await next_round(b))["node"] == "a"
        await until(lambda: not held_files(b), "the end of the replica beside its machine")

        monkeypatch.setattr(a.pools, "_reserved_bytes", 2**60)
        await hurry(b)
        await until(lambda: "not enough space" in state(b, "db")["replica"]["why"], "a refusal")
        monkeypatch.setattr(service, "REASSIGN_SECONDS", 0)
        await until(lambda: not held_files(a), "the end of the old replica")
        assert await replica(c) == disks(b)

        await do(b, b.vms.delete, DeleteVm(vm="db", force=True))
        await until(lambda: not held_files(c), "its end with the machine")


async def lose_the_replica(parts, id):
    await parts.replication.replica_store.remove(id)


async def lose_its_files(parts, id):
    async with parts.replication.replica_store._lock_replica(id):
        await replica_files.remove_replica_files(parts.pools, id)


async def begin_it_anew(parts, id):
    store = parts.replication.replica_store
    async with store._lock_replica(id):
        await store._save_replica_record(store._replicas[id].model_copy(update={"round": None}))


@pytest.mark.parametrize("damage", [lose_the_replica, lose_its_files, begin_it_anew])
async def test_a_node_removes_a_replica_that_its_vms_node_has_forgotten(
    hosts, new_data_directory, monkeypatch, damage
):
    monkeypatch.setattr(leftovers, "POLL_INTERVAL_SECONDS", 0.05)
    hosts.append(Host(new_data_directory().root))
    hosts[2].peers = hosts[0].peers.board.node("c")
    async with hosts[0].running() as a:
        async with hosts[1].running():
            await create(a, "db", **HOURLY)
            assert (await next_round(a))["node"] == "b"
        # As after a fail-over, or once it has removed the replica that a backup of b still has.
        await a.replication._status.save(Replicated(id=vm_named(a.inventory, "db").id))
        async with hosts[2].running() as c:
            assert (await next_round(a))["node"] == "c"
            await damage(c, vm_named(a.inventory, "db").id)
            async with hosts[1].running() as b:
                await b.neighbours.query_all()
                store = b.replication.replica_store
                cleaner = leftovers.LeftoverReplicas(store, b.neighbours, hosts[1].peers)
                await cleaner._reconcile("")
                assert held_files(b), "c has lost its replica, so this is the last one"
                assert (await next_round(a))["node"] == "c"
                await until(lambda: not held_files(b), "the end of the leftover")
                assert b.replication.replica_store.rounds() == []
                assert await replica(c) == disks(a)


CURRENT = {"node": "c", "copied_at": 200.0, "why": ""}


@pytest.mark.parametrize(
    "reports",
    [
        [],
        [None],
        [CURRENT, CURRENT | {"node": "d"}],
        [CURRENT | {"copied_at": 100.0}],
        [CURRENT | {"why": "c is unreachable"}],
        [CURRENT, CURRENT | {"node": None, "copied_at": None}],
    ],
)
def test_a_replica_stays_unless_a_newer_one_is_certain(reports):
    assert leftovers.newer_holder(100.0, [CURRENT]) == "c"
    assert leftovers.newer_holder(100.0, reports) == ""


async def test_a_replica_moves_to_a_node_that_has_a_newly_attached_network(
    hosts, new_data_directory, monkeypatch
):
    hosts.append(Host(new_data_directory().root))
    hosts[2].peers = hosts[0].peers.board.node("c")
    async with AsyncExitStack() as stack:
        a, b, c = [await stack.enter_async_context(host.running()) for host in hosts]
        await create(a, "db", start=False, **HOURLY)
        assert (await next_round(a))["node"] == "b"
        nic = Nic(kind="lan", network="office", mac="52:54:00:00:00:01", slot=1)
        vm = vm_named(a.inventory, "db")
        await a.inventory.save(vm.model_copy(update={"nics": (*vm.nics, nic)}))
        assert (await next_round(a))["node"] == "b", "no node is better"
        monkeypatch.setattr(c.admission.networks, "ready_networks", lambda: ["office"])
        assert (await next_round(a))["node"] == "c"
        assert (await next_round(a))["node"] == "c"

        monkeypatch.setattr(b.admission.networks, "ready_networks", lambda: ["office"])
        monkeypatch.setattr(c.admission.networks, "ready_networks", list)
        await a.neighbours.query_all()
        assert (await next_round(a))["node"] == "c", "a restarted node reports no network at first"


async def test_a_replica_has_all_that_its_machine_starts_from(hosts, tmp_path):
    async with hosts[0].running() as a, hosts[1].running() as b:
        for name, kind in (("base", "disk"), ("kernel", "boot")):
            (tmp_path / name).write_bytes((name.encode().ljust(510, b"\0") + b"\x55\xaa") * 2048)
            await bring(a, name, tmp_path / name, kind)
        parts = {"image": "base", "kernel": "kernel", "firmware": "uefi", "vmgenid": True}
        machine = await create(a, "db", start=False, **parts, **HOURLY)
        a.pools.get("local").path_of(volumes.variables_file(machine.id)).write_bytes(b"boot order")
        await next_round(a)
        with pytest.raises(VmConflictError, match="replica of db"):
            await b.images.delete("kernel")

        await do(b, b.replicas.clone, CloneReplica(replica="db", name="db-2"))
        clone, pool = vm_named(b.inventory, "db-2"), b.pools.get("local")
        assert disks(b, "db-2") == disks(a)
        assert clone.generation_id not in ("", machine.generation_id)
        assert clone.kernel == b.inventory.image("kernel").id
        assert pool.path_of(volumes.variables_file(clone.id)).read_bytes() == b"boot order"
        assert all(disk_path(b, disk).exists() for disk in clone.disks)

        await b.replicas.delete("db")
        assert (await next_round(a))["sent_bytes"] == MIB


async def test_no_replica_is_kept_in_a_pool_that_both_nodes_mount(hosts, tmp_path):
    pools = {"team": str(tmp_path)}
    async with hosts[0].running(pools=pools) as a, hosts[1].running(pools=pools) as b:
        await create(a, "db", start=False, pool="team", **HOURLY)
        await next_round(a)
        assert await replica(b) == disks(a)
        assert not list(tmp_path.glob("replicas/*"))


async def test_what_stands_against_a_replica_is_said(host, tmp_path_factory):
    shared = {"pools": {"team": str(tmp_path_factory.mktemp("team"))}, "shared_pools": ("team",)}
    async with host.running(**shared) as parts:
        await create(parts, "db", start=False, on_node_loss="restart", **HOURLY)
        await until(lambda: "no other node" in state(parts, "db")["replica"]["why"], "a reason")
        assert "no other node" in state(parts, "db")["exposed"]
        assert parts.fencing.fencing_limits()["not_fenced_against"]
        with pytest.raises(VmConflictError, match="db cannot restart"):
            await parts.vms.edit(EditVm(vm="db", replicate_seconds=0))
        with pytest.raises(VmConflictError, match=r"replica .*pool team"):
            await parts.disks.add(AddDisk(vm="db", name="d", size_bytes=1, pool="team"), "")


async def test_a_holder_of_an_older_release_cannot_take_over_a_vm_with_a_newer_spec(hosts):
    async with hosts[0].running() as a, hosts[1].running():
        del hosts[1].peers.methods["vm.spec_version"]
        await create(a, "db", start=False, **HOURLY)
        assert (await next_round(a))["node"] == "b"
        await a.vms.edit(EditVm(vm="db", protect=True))
        described = Description(machine=vm_named(a.inventory, "db"), holder="b").encode()
        assert json.loads(described)["holder"] == ""
        assert Description.decode(described).holder == "b"
        await hurry(a)
        await until(lambda: "spec version" in state(a, "db")["replica"]["why"], "the refusal")
        assert state(a, "db")["replica"]["node"] is None


async def test_a_holder_that_is_starting_keeps_its_replica(hosts):
    async def starting(node, body):
        raise PeerStartingError("the node is starting")

    async with hosts[0].running() as a, hosts[1].running():
        await create(a, "db", start=False, protect=True, **HOURLY)
        assert (await next_round(a))["node"] == "b"
        hosts[1].peers.methods["vm.spec_version"] = starting
        await hurry(a)
        await until(lambda: "starting" in state(a, "db")["replica"]["why"], "the failed round")
        assert state(a, "db")["replica"]["node"] == "b"


async def test_rounds_do_not_list_the_block_nodes_and_leave_no_bitmaps_behind(hosts, monkeypatch):
    async with hosts[0].running() as a, hosts[1].running() as b:
        guest = a.power.state((await create(a, "db", **HOURLY)).id).guest
        await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
        await next_round(a)
        await do(a, a.snapshots.create, TakeSnapshot(vm="db", name="one", memory=False))
        await next_round(a)
        monkeypatch.setattr(guest, "execute", AsyncMock(wraps=guest.execute))
        for byte in (1, 2):
            await write(a, f"write -P {byte} 0 4k")
            await next_round(a)
        assert await replica(b) == disks(a)
        asked = {call.args[0] for call in guest.execute.call_args_list}
        assert "transaction" in asked
        assert asked.isdisjoint({"query-named-block-nodes", "query-block"})
        await hurry(a)
        nodes = await guest.execute("query-named-block-nodes", {"flat": True})
        names = {one.get("name") for node in nodes for one in node.get("dirty-bitmaps", ())}
        assert len(names - {None, "changed"}) <= 2


async def test_a_fail_over_names_the_nic_for_which_the_replica_leaves_no_slot(
    hosts, monkeypatch, caplog
):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db", **HOURLY)
        await do(a, a.disks.add, AddDisk(vm="db", name="data", size_bytes=MIB))
        await next_round(a)
        then = vm_named(a.inventory, "db")
        data = data_disks(then)[-1]
        # Two disks and one NIC fill this bus.
        monkeypatch.setattr(pci, "DISK_SLOTS", range(10, 12))
        monkeypatch.setattr(Nic, "number", lambda nic: 4)
        added = Nic(kind="user", mac="52:54:00:00:00:05", slot=data.slot)
        disks = tuple(disk for disk in then.disks if disk != data)
        now = then.model_copy(update={"disks": disks, "nics": (*then.nics, added)})
        async with b.replication.replica_store.promote_replica(now) as (promoted, _):
            assert promoted.nics == then.nics
        events = (await b.events.read(0, kind="vm"))["events"]
        [warning] = [one["data"]["warning"] for one in events if "warning" in one["data"]]
        assert warning.startswith("the VM is without net4 (52:54:00:00:00:05)")
        assert warning in caplog.text
