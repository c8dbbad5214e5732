"""A machine survives its node, with real QEMUs and a real etcd. Nodes are lost in real time, most of which is
waiting."""

from __future__ import annotations

import contextlib
import shutil
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from bench.servers.etcd import EtcdCluster
from novacron.cluster.fence.owners import Owner
from novacron.cluster.state.client import StateClient
from novacron.cluster.state.etcd.connection import Address
from novacron.cluster.state.etcd.engine import EtcdEngine, init_state
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.store import Revision
from novacron.orchestration.fence.hosted import Description
from novacron.orchestration.fence.keys import SPEC_PREFIX
from novacron.orchestration.frame.requests import DeleteVm, EditVm, OfVm, StopVm
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.locks import locked_volume
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.orchestration.storage.requests import AddDisk
from novacron.pacing import clock
from novacron.vm.errors import VmConflictError, VmError, VmUnavailableError
from novacron.vm.storage import pool_identity
from novacron.vm.storage.volumes import directory_of
from tests.orchestration.grown import MAXIMA, Size, grow, real_size
from tests.orchestration.projects.shop import edit_project, new_vm, refused
from tests.orchestration.qemu_host import (
    FEATURES,
    Host,
    create,
    disk_path,
    do,
    state,
    submit,
    until,
)
from tests.orchestration.replicas import content, next_round, write
from tests.orchestration.sharing import NEEDS_WHOLE_STATE, following, state_of
from tests.orchestration.twins import Switchboard
from tests.vm_names import has_vm, vm_named


class SharingNode:
    """A node with its own way to the shared state, which can be cut."""

    def __init__(self, name, root, pool, board, etcd):
        self.name = name
        self.cut = False
        self.host = Host(root)
        self.host.peers = board.node(name)
        self.host.vm |= {"pools": {"team": str(pool)}, "shared_pools": ("team",)}
        self.members = [Member(Address(member.client)) for member in etcd.members]
        engines = [EtcdEngine(member) for member in self.members]
        store = StateClient(name, lambda: [] if self.cut else engines)
        service = SimpleNamespace(
            node_id=name, store=store, external=engines, in_cluster=trio.Event()
        )
        service.in_cluster.set()
        service.mode = SimpleNamespace(gossip_reason="", forced=False)
        service.network = SimpleNamespace(
            members=SimpleNamespace(removed={}, removed_by_operator=(), name_of=str)
        )
        self.service = service
        self.host.state = state_of(service)
        self.host.without_work |= NEEDS_WHOLE_STATE

    async def run(self, task_status=trio.TASK_STATUS_IGNORED):
        self.ended = trio.Event()
        with trio.CancelScope() as self.scope:
            async with following(self.host, self.service), self.host.running() as self.parts:
                task_status.started()
                await trio.sleep_forever()
        self.ended.set()

    def lose(self):
        """The node, its launcher and its machines are gone in one moment."""
        self.host.end()
        self.scope.cancel()
        self.host.peers.methods.clear()

    def process(self, name="web"):
        """What the kernel says of the machine's QEMU: T where it was stopped; None: there is none."""
        for guest in self.parts.power.all_guests():
            if guest.name == name and not guest.ended.is_set():
                text = Path(f"/proc/{guest.process.pid}/stat").read_text()
                return text[text.rindex(")") + 2]
        return None

    def runs(self):
        return self.process() not in (None, "T") and state(self.parts, "web")["state"] == "running"


@pytest.fixture(scope="module")
def etcd():
    with EtcdCluster(3) as cluster:
        yield cluster


@asynccontextmanager
async def sharing(new_data_directory, tmp_path, etcd):
    """Three nodes; the first has the machine web, which is to survive it."""
    pool = tmp_path / "team"
    pool.mkdir()
    board = Switchboard()
    nodes = [SharingNode(name, new_data_directory().root, pool, board, etcd) for name in "abc"]
    await init_state(nodes[0].members[0])
    store = (await nodes[0].host.state.service()).store
    for entry in (await store.list("")).entries:
        # Of the test before.
        if entry.key.startswith(("beat/", "vm/", "c/")):
            await store.delete(entry.key)
    try:
        async with trio.open_nursery() as nursery:
            for node in nodes:
                await nursery.start(node.run)
            first = nodes[0].parts
            await create(first, "web", pool="team", on_node_loss="restart", start=True)
            machine = vm_named(first.inventory, "web")
            await until(lambda: not first.fence.exposed(machine), "sharing it")
            yield nodes, nursery
            nursery.cancel_scope.cancel()
    finally:
        for node in nodes:
            node.host.end()
            for member in node.members:
                await member.aclose()


async def until_shared(node, machine, holder):
    """Wait until the others can read that *machine* runs, and where its replica is."""
    store = (await node.host.state.service()).store
    while True:
        if entry := await store.get(SPEC_PREFIX + machine.id):
            told = Description.decode(entry.value)
            if (told.holder, told.machine.wanted) == (holder, "running"):
                return
        await trio.sleep(0.1)


async def stall_round(parts, vm, errors, task_status):
    """Begin a round to another site, whose first task never ends by itself."""

    async def hold(*_):
        task_status.started()
        await trio.sleep_forever()

    try:
        await parts.temporary_snapshots.create(vm, f"site-{vm.name}", "", "", hold)
    except VmError as exc:
        errors.append(str(exc))


@pytest.mark.slow
async def test_the_lease_is_renewed_while_every_degradable_component_is_down(
    new_data_directory, tmp_path, etcd
):
    async with sharing(new_data_directory, tmp_path, etcd) as ((node, *_), nursery):
        before = node.parts
        vm = vm_named(before.inventory, "web")
        # As in an upgrade, so that a slow restart is no loss of the node.
        await before.fencing.leave()
        node.scope.cancel()
        await node.ended.wait()
        node.host.broken = {one.name for one in FEATURES if one.criticality != "critical"}
        await nursery.start(node.run)
        fence = node.parts.fence
        await until(lambda: not fence.exposed(vm), "the lease")
        first = fence.deadline(vm.id, vm.name)
        await until(lambda: fence.deadline(vm.id, vm.name) > first + 1, "its renewal")
        await until(node.runs, "the adoption")
        assert {one["name"] for one in node.parts.node.view.degraded()} == node.host.broken


async def test_vms_fail_over_from_a_shared_pool_and_from_a_replica_and_never_run_twice(
    new_data_directory, tmp_path, etcd
):
    async with sharing(new_data_directory, tmp_path, etcd) as (nodes, nursery):
        lost, *others = nodes
        # A second machine has its disk on that node alone, and a replica.
        wanted = {"on_node_loss": "restart", "replicate_seconds": 3600}
        db = await create(lost.parts, "db", vmgenid=True, **wanted, **MAXIMA)
        await grow(lost.parts, 2, 192, "db")
        await write(lost.parts, "write -P 1 0 64k")
        replica = await next_round(lost.parts)
        [holder] = [node for node in others if node.name == replica["node"]]
        await until_shared(lost, db, holder=holder.name)
        await write(lost.parts, "write -P 2 0 64k")
        # Their project is above every limit, which refuses a new VM but no fail-over.
        limits = {"vms": 0, "cpus": 0, "memory_bytes": 0, "disk_bytes": 0}
        await edit_project(*(node.parts for node in nodes), name="default", **limits)
        for node in others:
            assert "0 VMs" in await refused(node.parts, submit(node.parts, new_vm("new")))
        # Only its restart policy can repeat a first start that fails.
        start, failures = holder.parts.power.start, [VmUnavailableError("the lease has lapsed")]

        async def start_failing_once(vm, **options):
            if vm.id == db.id and failures:
                raise failures.pop()
            return await start(vm, **options)

        holder.parts.power.start = start_failing_once
        # The node is lost while rounds to another site hold both.
        for vm in list(lost.parts.inventory.vms.values()):
            await nursery.start(stall_round, lost.parts, vm, [])
            assert not lost.parts.fence.exposed(vm)
            published = await lost.service.store.get(SPEC_PREFIX + vm.id)
            assert Description.decode(published.value).machine.disks == vm.disks
        lost.lose()
        await until(lambda: any(node.runs() for node in others), "a start on another node")
        [second] = [node for node in others if node.runs()]
        assert state(second.parts, "web")["taken_from"] == "a"
        assert await locked_volume(second.parts.pools, vm_named(second.parts.inventory, "web"))
        await until(lambda: holder.process("db"), "a start from the replica")
        assert not failures
        await until(lambda: state(holder.parts, "db")["state"] == "running", "its monitor")
        assert await real_size(holder.parts, "db") == Size(2, 192)
        assert state(holder.parts, "db")["taken_replica_at"] == replica["copied_at"]
        [promoted, *_] = holder.parts.inventory.get(db.id).disks
        assert content(disk_path(holder.parts, promoted))[0] == 1
        assert holder.parts.inventory.get(db.id).generation_id not in ("", db.generation_id)
        assert (await next_round(holder.parts))["node"] not in (lost.name, holder.name)

        # The first node, back with what it had on record, leaves it there.
        in_cluster = lost.service.in_cluster = trio.Event()
        await nursery.start(lost.run)
        # Restored without state/, it starts nothing before it has found the cluster's state.
        await until(lambda: in_cluster.statistics().tasks_waiting, "the wait for the cluster")
        with pytest.raises(VmUnavailableError):
            await lost.parts.power.start(vm_named(lost.parts.inventory, "web"))
        in_cluster.set()
        await until(lambda: not lost.parts.inventory.vms, "the end of the old record")
        assert second.runs()
        assert not lost.parts.power.state(db.id).has_qemu
        assert lost.parts.power.state(db.id).last_exit is None
        [stale] = lost.host.root.glob("vm/pool/**/root*.qcow2")
        assert ("trash" in stale.parts, content(stale)[0]) == (True, 2)
        await holder.parts.vms.delete(DeleteVm(vm="db", force=True), "test")
        await until(lambda: not has_vm(holder.parts, "db"), "its deletion")


async def test_the_start_after_a_takeover_waits_for_a_task_that_changes_the_vm(host):
    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        await parts.inventory.update(vm.id, wanted="running")
        hosted, start = parts.fencing.hosted, AsyncMock()
        parts.power.start = start
        hosted.promoting.add(vm.id)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hosted.start_if_desired, vm.id)
            await trio.testing.wait_all_tasks_blocked()
            start.assert_not_called()
            hosted.promoting.clear()
        start.assert_called_once()


@pytest.mark.parametrize("phase", ["_start_qemu", "_wait_for_qemu_start"])
async def test_a_task_waits_for_the_start_after_a_takeover(host, phase):
    """A merge that took the VM for stopped would delete the overlay that QEMU is opening."""
    async with host.running() as parts:
        vm = await create(parts, "db", start=False)
        await parts.inventory.update(vm.id, wanted="running")
        launch, is_launching, seen = getattr(parts.power, phase), trio.Event(), []

        async def launch_late(*arguments, **options):
            is_launching.set()
            await trio.sleep(0.5)
            found = await launch(*arguments, **options)
            seen.append(phase)
            return found

        async def consolidate(id, *arguments):
            seen.append("merge")

        setattr(parts.power, phase, launch_late)
        parts.overlays.consolidate = consolidate
        async with trio.open_nursery() as nursery:
            nursery.start_soon(parts.fencing.hosted.start_if_desired, vm.id)
            await is_launching.wait()
            await parts.overlays.merge_later(vm, ())
        await until(lambda: "merge" in seen, "the merge")
        assert seen == [phase, "merge"]


@pytest.mark.parametrize("while_claiming", [False, True])
async def test_a_vm_is_frozen_without_a_quorum_and_shown_as_running_afterwards(
    new_data_directory, tmp_path, etcd, while_claiming
):
    async with sharing(new_data_directory, tmp_path, etcd) as (nodes, nursery):
        first, errors = nodes[0], []
        [guest] = first.parts.power.all_guests()
        fence, mark = first.parts.fence, first.parts.fence.mark_for_failover

        async def lose_the_quorum(id):
            fence.mark_for_failover = mark
            await mark(id)
            for node in nodes:
                node.cut = True

        if while_claiming:
            # As after a task: the node marks the VM again, but cannot commit its claim.
            fence.mark_for_failover = lose_the_quorum
            await fence.engine.release_vm(guest.id, guest.name)
        else:
            # Its task would go on changing the volumes that another node is about to use.
            await nursery.start(
                stall_round, first.parts, vm_named(first.parts.inventory, "web"), errors
            )
            await lose_the_quorum(guest.id)
            await until(lambda: errors, "the end of the round")
            assert "may be running on another node" in errors[0]
        await until(lambda: first.process() == "T" and guest.freeze_reason, "its pause")
        await until(lambda: not fence.engine._owner_lock.locked(), "the end of the claim")
        for node in nodes:
            node.cut = False
        await until(first.runs, "its going on")
        assert [len(node.parts.inventory.vms) for node in nodes] == [1, 0, 0]


async def test_a_round_to_another_site_waits_for_a_claim_that_is_under_way(
    new_data_directory, tmp_path, etcd
):
    async with sharing(new_data_directory, tmp_path, etcd) as (nodes, _):
        parts = nodes[0].parts
        [guest] = parts.power.all_guests()
        await claim_again(parts, guest)
        await Fence(parts.context.hooks).confirm_lease(guest.id, guest.name)
        assert parts.fence.deadline(guest.id, guest.name)


@pytest.mark.slow
async def test_a_task_waits_for_the_engine_that_follows_a_stopping_one(
    new_data_directory, tmp_path, etcd
):
    async with sharing(new_data_directory, tmp_path, etcd) as ((node, *_), _):
        parts, fence = node.parts, node.parts.fence
        fence.engine.is_stopping = True
        fence.wait_settled = AsyncMock(wraps=fence.wait_settled)
        request = AddDisk(vm="web", name="data", size_bytes=2**20)
        task = await parts.disks.add(request, "test")
        await until(lambda: fence.wait_settled.await_count > 2, "the task's wait")
        assert vm_named(parts.inventory, "web").id in fence.marked
        fence.engine.is_stopping = False
        assert (await parts.tasks.wait_ended(task.id)).state == "done"


async def claim_again(parts, vm):
    """Return in the middle of the claim that follows a task which suspends fail-over."""
    marked, mark = trio.Event(), parts.fence.mark_for_failover

    async def note_mark(id):
        await mark(id)
        marked.set()

    parts.fence.mark_for_failover = note_mark
    await parts.fence.engine.release_vm(vm.id, vm.name)
    await marked.wait()


@pytest.mark.slow
async def test_a_start_waits_for_a_claim_that_is_under_way(new_data_directory, tmp_path, etcd):
    async with sharing(new_data_directory, tmp_path, etcd) as ((node, *_), _):
        parts, start_qemu = node.parts, node.parts.power._start_qemu

        async def start_in_claim(vm, saved, **options):
            await claim_again(parts, vm)
            return await start_qemu(vm, saved, **options)

        await do(parts, parts.commands.stop, StopVm(vm="web", force=True))
        parts.power._start_qemu = start_in_claim
        await do(parts, parts.commands.start, OfVm(vm="web"))
        assert node.runs()


@pytest.mark.slow
async def test_a_backup_waits_for_a_claim_that_is_under_way(new_data_directory, tmp_path, etcd):
    async with sharing(new_data_directory, tmp_path, etcd) as ((node, *_), _):
        parts, vm = node.parts, vm_named(node.parts.inventory, "web")
        await claim_again(parts, vm)
        # It gets as far as to look for its snapshot.
        with pytest.raises(VmConflictError, match="cannot back up web"):
            await parts.backups.creation._check_still_owned(vm, "missing")


async def test_a_node_that_restarts_without_a_quorum_shows_a_vm_as_paused_only_once_it_is(
    new_data_directory, tmp_path, etcd
):
    async with sharing(new_data_directory, tmp_path, etcd) as (nodes, nursery):
        node = nodes[0]
        await node.parts.fencing.leave()
        for one in nodes:
            one.cut = True
        node.scope.cancel()
        await node.ended.wait()
        await nursery.start(node.run)
        fence = node.parts.fence
        await until(lambda: fence.engine and fence.engine.is_frozen, "a failed renewal")
        [guest] = node.parts.power.all_guests()
        assert node.process() != "T"
        assert not guest.freeze_reason

        await node.parts.hosted.set_watchdog([guest.id], clock.boot())
        await until(lambda: node.process() == "T" and guest.freeze_reason, "its pause")
        for one in nodes:
            one.cut = False
        await until(node.runs, "its going on")


async def test_only_what_lies_in_shared_pools_can_restart_elsewhere(host):
    async with host.running() as parts:
        machine = await create(parts, "db", start=False)
        assert machine.on_node_loss == "wait"
        with pytest.raises(VmConflictError, match=r"root .*pool local.*not shared"):
            await parts.vms.edit(EditVm(vm="db", on_node_loss="restart"))


async def test_machines_that_are_lost_together_still_keep_away_from_each_other(host, tmp_path):
    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as parts:
        hosted, described = parts.hosted, {}
        for name, other in (("web", "db"), ("db", "web")):
            machine = await create(parts, name, pool="team", on_node_loss="restart", start=False)
            await parts.inventory.save(machine.model_copy(update={"away_from": (other,)}))
            described[name] = hosted.encode_spec(machine.id)
            await hosted.drop(machine.id)
        ranks = await hosted.rank_vms(described, (), {})
        assert ranks == {"db": 0, "web": "db on this node has an anti-affinity rule against web"}
        # Also once it is this node's turn for both, because the better nodes have not taken them.
        refusals = await hosted.check_vms(described)
        assert refusals == {"db": "web on this node has an anti-affinity rule against db"}


async def described_vms(parts, *names):
    """Return the specs of VMs that should run, as a node that has been lost leaves them."""
    described = {}
    for name in names:
        vm = await create(parts, name, pool="team", on_node_loss="restart", start=False)
        await parts.inventory.update(vm.id, wanted="running")
        described[vm.id] = parts.hosted.encode_spec(vm.id)
        await parts.hosted.drop(vm.id)
    return dict(sorted(described.items()))


async def test_a_node_takes_only_the_vms_that_fit_together(host, tmp_path):
    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as parts:
        hosted, described = parts.hosted, await described_vms(parts, "web", "db", "app")
        first, second, third = described
        parts.admission.capacity.cpu_limit = 2
        assert list(await hosted.check_vms(described)) == [third]
        # One that still waits for its start counts too.
        await hosted.adopt(first, described.pop(first), "", lambda: None)
        parts.power.start = lambda vm: trio.Event().wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hosted.start_if_desired, first)
            await until(lambda: hosted.awaiting_start, "the start")
            refusal = "not enough vCPUs: 1 needed, 0 free"
            assert await hosted.check_vms(described) == {third: refusal}
            assert await hosted.rank_vms(described, (), {}) == {second: 0, third: refusal}
            nursery.cancel_scope.cancel()


async def test_a_replicated_vm_gets_its_room_before_those_that_can_run_elsewhere(host, tmp_path):
    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as parts:
        described = await described_vms(parts, "web", "db")
        shared, replicated = described
        vm = Description.decode(described[replicated]).machine
        vm = vm.model_copy(update={"replicate_seconds": 60})
        described[replicated] = Description(machine=vm, holder=parts.context.own.id).encode()
        parts.takeovers.replica_store.open_replica = lambda vm: contextlib.nullcontext((vm, None))
        parts.admission.capacity.cpu_limit = 1
        assert list(await parts.hosted.check_vms(described)) == [shared]


async def test_a_takeover_that_outlasts_the_lease_locks_no_writer_out(host, tmp_path, monkeypatch):
    def refuse():
        raise VmUnavailableError("the lease has ended")

    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as parts:
        [(id, spec)] = (await described_vms(parts, "web")).items()
        fence = AsyncMock()
        monkeypatch.setattr(
            "novacron.orchestration.availability.failover.takeovers.fence_other_nodes", fence
        )
        with pytest.raises(VmUnavailableError, match="the lease has ended"):
            await parts.hosted.adopt(id, spec, "", refuse)
        assert not fence.called
        assert not parts.inventory.vms


async def test_vms_that_cannot_run_here_keep_no_other_from_its_room(host, tmp_path):
    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as parts:
        hosted, described = parts.hosted, await described_vms(parts, "web", "db", "app")
        *broken, whole = described
        parts.admission.capacity.cpu_limit = 1
        for id in broken:
            shutil.rmtree(tmp_path / directory_of(id))
            assert (await hosted.rank_vms(described, (), {}))[id] == 0
            assert list(await hosted.check_vms({id: described[id]})) == [id]
        assert (await hosted.rank_vms(described, (), {}))[whole] == 0


async def test_one_vm_that_passes_excuses_no_other_from_its_own_checks(host, tmp_path):
    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as parts:
        described = await described_vms(parts, "a", "b", "c", "d")
        _, no_disk, foreign, copied = described
        shutil.rmtree(tmp_path / directory_of(no_disk))
        for id, field in ((foreign, "pool_ids"), (copied, "pool_stamps")):
            changed = Description.decode(described[id]).model_copy(update={field: {"team": "x"}})
            described[id] = changed.encode()
        parts.admission.capacity.cpu_limit = 4
        refusals = await parts.hosted.check_vms(described)
        assert list(refusals) == [no_disk, foreign, copied]
        assert "the pool team lacks" in refusals[no_disk]
        assert "different identity" in refusals[foreign]
        assert "appears to be a copy" in refusals[copied]


async def test_a_node_that_is_late_counts_the_vms_that_another_has_taken(hosts, tmp_path):
    for host in hosts:
        host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a, hosts[1].running() as b:
        described = await described_vms(b, "web", "db")
        first, second = described
        a.admission.capacity.cpu_limit = b.admission.capacity.cpu_limit = 1
        assert await b.hosted.rank_vms(described, (), {}) == {first: 1, second: 0}
        vm = Description.decode(described.pop(first)).machine
        record = VmRecord(name=vm.name, node="c", node_name="c", spec=vm.model_dump(mode="json"))
        b.fencing.catalog.view = lambda: {first: record}
        owners = {first: Owner(a.context.own.id, Revision(1, 1))}
        assert await b.hosted.rank_vms(described, (), owners) == {second: 0}


async def test_ranks_follow_the_rules_between_lost_vms_and_those_of_another_node(hosts, tmp_path):
    for host in hosts:
        host.vm |= {"pools": {"team": str(tmp_path)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a, hosts[1].running() as b:
        described = {}
        for spec in (await described_vms(b, "shunned", "shunning", "free")).values():
            vm = Description.decode(spec).machine
            rules = {"away_from": ("db",) if vm.name == "shunning" else (), "wanted": "stopped"}
            described[vm.name] = Description(machine=vm.model_copy(update=rules)).encode()
        await create(a, "db", start=False)
        web = await create(a, "web", start=False)
        await a.inventory.update(web.id, away_from=("shunned",))
        await b.neighbours.query_all()
        ranks = await b.hosted.rank_vms(described, (), {})
        assert ranks == {"shunned": 0, "shunning": 0, "free": 1}


async def test_no_vm_is_taken_over_from_a_different_pool_of_the_same_name(hosts, tmp_path):
    for host in hosts:
        (tmp_path / host.peers.name).mkdir()
        host.vm |= {"pools": {"team": str(tmp_path / host.peers.name)}, "shared_pools": ("team",)}
    async with hosts[0].running() as a:
        vm = await create(a, "web", pool="team", on_node_loss="restart", start=False)
        described = a.hosted.encode_spec(vm.id)
    del hosts[0].peers.board.nodes["a"]
    async with hosts[1].running() as b:
        await b.pools.accept(b.pools.get("team"))
        # An old copy of the VM's files, which would start.
        shutil.copytree(tmp_path / "a/machines", tmp_path / "b/machines", dirs_exist_ok=True)
        with pytest.raises(VmUnavailableError, match="different identity"):
            await b.takeovers.adopt(vm.id, described, "a")
        assert not b.inventory.vms


@pytest.mark.parametrize("probed", [True, False], ids=["probed", "never met"])
@pytest.mark.parametrize("storage", ["same", "copy", "copy mounted later"])
async def test_a_vm_fails_over_onto_its_pool_and_not_onto_a_copy(
    hosts, tmp_path, monkeypatch, storage, probed
):
    original, mount = tmp_path / "original", tmp_path / "mount"
    original.mkdir()
    for host, path in zip(hosts, (original, mount), strict=False):
        host.vm |= {"pools": {"team": str(path)}, "shared_pools": ("team",)}
    if probed and storage != "copy mounted later":
        # Stamps that mislead: a clone of the file system, or clients that disagree about times.
        stamp = str if storage == "same" else lambda path: "1"
        monkeypatch.setattr(pool_identity, "read_stamp", stamp)
    async with hosts[0].running() as a:
        vm = await create(a, "web", pool="team", on_node_loss="restart", start=False)
        described = a.hosted.encode_spec(vm.id)
        if storage == "copy":
            shutil.copytree(original, mount)
        else:
            mount.symlink_to(original)
        if probed:
            async with hosts[1].running() as b:
                shared = await b.proofs.prove(b.pools.get("team"), "a")
                assert shared == (storage != "copy")
    del hosts[0].peers.board.nodes["a"]
    if storage == "copy mounted later":
        mount.unlink()
        shutil.copytree(original, mount)
    async with hosts[1].running() as b:
        if storage != "same":
            with pytest.raises(VmUnavailableError, match="pool accept team"):
                await b.takeovers.adopt(vm.id, described, "a")
            await b.pool_service.accept("team")
        await b.takeovers.adopt(vm.id, described, "a")
        assert vm.id in b.inventory.vms
