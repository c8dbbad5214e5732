"""A VM's name in a cluster: real hosts in one process, over a real state that each can lose."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.collections.service import Collections
from novacron.cluster.state.client import StateClient
from novacron.orchestration.frame.requests import CreateVm, DeleteVm, EditVm, OfVm
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes.name_records import VM_NAMES
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.storage.requests import CloneVm, RestoreTrashEntry
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Vm
from tests.cluster.collections.test_service import state_in
from tests.orchestration.qemu_host import MIB, Host, create, ended, failure, submit, until
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.orchestration.sharing import NEEDS_WHOLE_STATE, state_of
from tests.orchestration.twins import Switchboard
from tests.vm_names import id_of

OTHER_RECORDS = {"publish VM records", "renew the lease", "recover VMs of removed nodes"}
"""The tests write the VM catalog by hand, and the state has no members."""


class Cluster:
    def __init__(self, state, new_data_directory):
        self.state = state
        self.board = Switchboard()
        self.mode = SimpleNamespace(gossip_reason="", forced=False)
        self.hosts = {}
        self._up = set()
        self._new_data_directory = new_data_directory

    @asynccontextmanager
    async def node(self, name, *, shares=True):
        """Leaving it is a kill. *shares* False: as a release without the collection."""
        if name not in self.hosts:
            self.hosts[name] = Host(self._new_data_directory().root)
            self.hosts[name].peers = self.board.node(name)
        host = self.hosts[name]
        store = StateClient(name, lambda: [] if self.mode.gossip_reason else [self.state])
        collections = Collections(store, host.root / "collections.db", lambda: True)
        service = SimpleNamespace(
            node_id=name, collections=collections, mode=self.mode, in_cluster=trio.Event()
        )
        service.in_cluster.set()
        await collections.open()
        host.peers.round_trips = lambda: dict.fromkeys(self._up - {name})
        self._up.add(name)
        host.state = state_of(service) if shares else None
        host.without_work |= NEEDS_WHOLE_STATE | OTHER_RECORDS
        async with host.running() as parts, trio.open_nursery() as nursery:
            parts.collections = collections
            nursery.start_soon(collections.run)
            await collections.synchronized.wait()
            yield parts
            nursery.cancel_scope.cancel()
        host.peers.methods.clear()
        self._up.remove(name)


@pytest.fixture
async def cluster(tmp_path, new_data_directory):
    async with state_in(tmp_path / "state") as state:
        found = Cluster(state, new_data_directory)
        yield found
    for host in found.hosts.values():
        host.end()


async def recorded(parts, **expected):
    """Wait until the collection has these names and no others, each with the nodes of its VMs."""

    def now():
        view = parts.collections.view(VM_NAMES)
        return {
            name: "".join(sorted(one.node for one in record.vms.values()))
            for name, record in view.items()
        }

    await until(lambda: now() == expected, f"the names {expected}")


def stopped(name):
    return CreateVm(name=name, disk_bytes=MIB, memory_bytes=64 * MIB, start=False)


async def put(parts, name):
    """A VM without files, whose name nobody has checked."""
    vm = Vm(name=name, pool="local", machine_type="pc", cpus=1, memory_bytes=64 * MIB)
    await parts.records.apply(parts.inventory.to_record(vm))
    parts.inventory.cache(vm)
    return vm


@pytest.mark.parametrize("gossip_reason", ["", "no leader"])
async def test_of_two_nodes_that_want_one_name_at_once_exactly_one_gets_it(cluster, gossip_reason):
    async with cluster.node("a") as a, cluster.node("b") as b:
        cluster.mode.gossip_reason = gossip_reason

        async def rename(parts, vm, name, refusals):
            try:
                await parts.vms.edit(EditVm(vm=vm.id, name=name))
            except VmConflictError as exc:
                refusals.append(exc)

        vms = {a: await put(a, "one"), b: await put(b, "two")}
        for number in range(6):
            refusals = []
            async with trio.open_nursery() as nursery:
                for parts, name in ((a, f"web{number}"), (b, f"WEB{number}")):
                    nursery.start_soon(rename, parts, vms[parts], name, refusals)
            assert len(refusals) == 1
            assert sum(len(parts.inventory.vms_named(f"web{number}")) for parts in vms) == 1


async def test_every_way_to_give_a_name_is_refused_and_a_freed_name_is_usable_at_once(cluster):
    async with cluster.node("a") as a, cluster.node("b") as b:
        await create(a, "web", start=False)
        old = await create(b, "old", start=False)
        await b.trash_store.add_vm(old, "rollback")
        await b.inventory.drop(old.id)
        await create(b, "db", start=False)
        await recorded(b, web="a", db="b")
        [entry] = b.trash_store.entries()
        for attempt in (
            lambda: b.vm_creation.create(stopped("Web"), "ann", ANN, here=True),
            lambda: b.clones.clone(CloneVm(vm="db", name="web"), "test"),
            lambda: b.vms.edit(EditVm(vm="db", name="web")),
            lambda: b.imports.receive("web", 0, "test", None),
            lambda: b.trash.restore(RestoreTrashEntry(entry=entry.id, name="web"), "test"),
        ):
            with pytest.raises(VmConflictError, match=r"is on a[.,]"):
                await attempt()

        # Whether or not the node gets to say so.
        a.collections.publish = lambda *_: None
        await a.vms.edit(EditVm(vm="web", name="shop"))
        await ended(b, await b.trash.restore(RestoreTrashEntry(entry=entry.id, name="web"), "test"))
        await ended(a, await a.vms.delete(DeleteVm(vm="shop"), "test"))
        await ended(b, await b.clones.clone(CloneVm(vm="db", name="shop"), "test"))
        await recorded(a, web="b", db="b", shop="b")


async def test_a_create_that_fails_is_cancelled_or_killed_releases_its_name(cluster):
    async def fail(vm, **_):
        raise VmInvalidError("no disks")

    async with cluster.node("b") as b:
        async with cluster.node("a") as a:
            a.provisioner.create_vm_files = fail
            await failure(a, await submit(a, stopped("failed")))
            a.provisioner.create_vm_files = lambda vm, **_: trio.Event().wait()
            task = await submit(a, stopped("cancelled"))
            await submit(a, stopped("killed"))
            await recorded(b, cancelled="a", killed="a")
            await a.tasks.cancel(task.id)
            await a.names.reserve("reserved", "a VM that is not on record yet")
            a.collections.publish = lambda *_: None
        async with cluster.node("a"):
            await recorded(b)


async def test_a_lost_nodes_vm_keeps_its_name_until_that_is_released(cluster):
    async with cluster.node("b") as b, cluster.node("c") as c:
        async with cluster.node("a") as a:
            lost, moved = await put(a, "web"), await put(a, "db")
            forgotten = await put(a, "mail")
            for vm in (lost, moved, forgotten):
                await b.collections.commit((), [VMS.put(vm.id, a.vm_catalog.build_record(vm))])
            await recorded(c, web="a", db="a", mail="a")
            await b.neighbours.query_all()
            await c.neighbours.query_all()
            with pytest.raises(VmConflictError, match="node is up"):
                await b.names.release("web")
        with pytest.raises(VmConflictError, match=r"on a, .*unreachable") as caught:
            await submit(b, stopped("web"))
        assert "novacron vm release-name web" in caught.value.remedy
        with pytest.raises(VmNotFoundError):
            await c.names.release("shop")
        await b.collections.commit((), [VMS.delete(forgotten.id)])
        await b.vms.edit(EditVm(vm=(await put(b, "new")).id, name="mail"))
        assert (await c.names.release("WEB"))["vms"] == [{"id": lost.id, "node": "a"}]

        # A VM that has failed over and is deleted keeps no name, whatever its first node reported.
        c.inventory.cache(moved)
        await recorded(b, db="c", mail="b")
        await c.inventory.drop(moved.id)
        await recorded(b, mail="b")
        for name in ("web", "db"):
            await create(b, name, start=False)
        assert (await c.forwarder.find_owner(OfVm(vm="web"), ANN)).name == "b"
        async with cluster.node("a") as a:
            await recorded(b, web="ab", db="ab", mail="ab")
            # As after its data directory was restored from a backup.
            record = a.vm_catalog.build_record(lost).model_copy(
                update={"name": "shop", "missing": True}
            )
            await b.collections.commit((), [VMS.put("unknown", record)])
            with pytest.raises(VmConflictError, match="a has lost"):
                await submit(b, stopped("shop"))


async def test_duplicates_move_in_are_named_with_their_node_and_block_nothing(cluster):
    async with cluster.node("a", shares=False) as a, cluster.node("b", shares=False) as b:
        first = await create(a, "web", start=False)
        with pytest.raises(VmConflictError, match=r"is on a[.,]"):
            await b.vm_creation.create(stopped("web"), "ann", ANN, here=True)
        second = await put(b, "Web")
    async with cluster.node("a") as a, cluster.node("b") as b:
        await recorded(a, web="ab")
        with pytest.raises(VmInvalidError, match="web@a, web@b"):
            await a.forwarder.find_owner(OfVm(vm="web"), ANN)
        assert await a.forwarder.find_owner(OfVm(vm="web"), ANN, "a") is None
        assert await a.forwarder.find_owner(OfVm(vm=first.id[:8]), ANN) is None
        await a.vms.edit(EditVm(vm="web", cpus=2))
        assert "node" not in await b.admission.dry_run(first, Purpose.FAIL_OVER)
        await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        await recorded(a, web="bb")
    async with cluster.node("b") as b:
        with pytest.raises(VmInvalidError, match=f"ambiguous.*{first.id}"):
            await b.vms.view(id_of(b, "web"))
        await b.vms.edit(EditVm(vm=second.id, name="shop"))
        assert (await b.vms.view(id_of(b, "web")))["id"] == first.id
        await recorded(b, web="b", shop="b")
