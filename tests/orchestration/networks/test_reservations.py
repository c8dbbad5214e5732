"""MACs, addresses and published ports stay unique throughout the lives of VMs and nodes."""

import socket
from functools import partial

import pytest

from novacron.cluster.members import MEMBERS, MemberRecord
from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import Delete
from novacron.orchestration.frame.requests import CreateVm, EditVm, NewNic
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.networks import listeners, nic_publisher, reservations
from novacron.orchestration.networks.records import NICS
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.storage.requests import CloneVm, RestoreTrashEntry
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError
from novacron.vm.spec import Nic, Vm
from tests.orchestration.networks.reserving import (
    add_network,
    add_vm,
    attach,
    delete_vm,
    nodes,
    outcomes,
    reserved,
    until_reserved,
)
from tests.orchestration.qemu_host import ended, failure, restore, submit, take, until
from tests.vm_names import id_of, vm_named


def new_nic(member, name, *ips, network="backend", **more):
    request = NewNic(network=network, ips=ips, **more)
    return member.parts.reservations.new_nic(Vm(memory_bytes=2**26, name=name), request)


def port(number, address="0.0.0.0"):
    return {"host_address": address, "host_port": number, "guest_port": 80}


@pytest.fixture
def no_listeners(monkeypatch):
    """Other tests listen on any port of this host."""
    monkeypatch.setattr(listeners, "_served_ports", set)


async def test_simultaneous_nics_fill_a_subnet_exactly(new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        await add_network(a, subnets=["10.20.0.0/26", "fd00:20::/64"])
        found = await outcomes(*(partial(new_nic, (a, b)[n % 2], f"vm{n}") for n in range(61)))
        assert {nic.ipv4 for nic in found} == {f"10.20.0.{n}" for n in range(2, 63)}
        assert len({nic.ipv6 for nic in found}) == len({nic.mac for nic in found}) == 61
        with pytest.raises(VmCapacityError, match="no free address"):
            await new_nic(a, "late")
        await a.parts.reservations.release(found[0])
        assert (await new_nic(a, "late")).ipv4 == found[0].ipv4


async def test_requests_for_what_cannot_be_had_are_refused(new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        await add_network(a)
        found = await outcomes(*(partial(new_nic, one, "db", " 10.20.0.5") for one in (a, b)))
        [db] = [one for one in found if isinstance(one, Nic)]
        for ips, more, cause in [
            (["10.20.0.5"], {}, "address is in use by db"),
            ([], {"mac": db.mac.upper()}, "MAC address is in use by db"),
            ([], {"mac": "01:00:5e:00:00:01"}, "unicast"),
            (["10.21.0.5"], {}, "outside the subnet"),
            (["10.20.0.0"], {}, "network address"),
            (["10.20.0.1"], {}, "gateway"),
            (["10.20.0.255"], {}, "broadcast"),
            (["fd00::5"], {}, "no IPv6 subnet"),
            (["10.20.0.6"], {"network": "user"}, "no fixed addresses"),
            ([], {"network": "nowhere"}, "does not exist"),
        ]:
            with pytest.raises(VmError, match=cause):
                await new_nic(a, "web", *ips, **more)
        assert len(await a.service.collections.read_all(NICS)) == 1


@pytest.mark.slow
async def test_published_ports_are_unique_in_the_cluster(
    new_data_directory, tmp_path, no_listeners
):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        await add_network(a)
        await add_network(a, "other", "10.30.0.0/24")
        web = await add_vm(a, "web", publish=[port(443)])
        both = [{"network": "other"}, {"network": "backend", "ips": ["10.20.0.2"]}]
        for more, cause in [
            ({"network": "other", "publish": [port(443)]}, "in use by web"),
            ({"network": "user", "publish": [port(443)]}, "in use by web"),
            ({"publish": [port(80, "127.0.0.1")]}, "--publish 0.0.0.0:80:80"),
            ({"publish": [port(80, "192.0.2.1")]}, "not an outside address"),
            ({"publish": [port(80, "::")]}, "no IPv6 subnet"),
            ({"publish": [port(7401)]}, "the nodes themselves"),
            ({"publish": [port(80), port(80)]}, "listed twice"),
            ({"nics": both}, "in use by web"),
            ({"nics": both[:1] * 2}, "already has a NIC"),
        ]:
            await b.service.collections.read(NICS, web.nics[0].mac)
            await until(lambda: "tcp:443" in b.records.claims)
            with pytest.raises(VmError, match=cause):
                await add_vm(b, "db", **more)
        assert list(await b.service.collections.read_all(NICS)) == [web.nics[0].mac]

        many = [port(number) for number in range(1000, 1064)]
        await a.parts.vms.edit(EditVm(vm="web", publish=many))
        many = [port(number) for number in range(2000, 2064)]
        await a.parts.vms.edit(EditVm(vm="web", name="www", publish=many))
        await until(lambda: [len(one.publish) for one in b.records.nics.values()] == [64])
        await until_reserved(b, {"www": ["10.20.0.2"]})
        await add_vm(b, "db", publish=[port(443), port(1063)])
        with pytest.raises(VmConflictError, match="in use by db"):
            await a.parts.vms.edit(EditVm(vm="www", publish=[port(443)]))
        assert len(vm_named(a.parts.inventory, "www").nics[0].publish) == 64


def test_a_port_that_this_host_serves_is_found():
    with (
        socket.create_server(("127.0.0.1", 0)) as private,
        socket.socket(type=socket.SOCK_DGRAM) as public,
    ):
        public.bind(("0.0.0.0", 0))
        tcp, udp = ("tcp", private.getsockname()[1]), ("udp", public.getsockname()[1])
        assert listeners.ports_in_use([tcp, udp]) == [udp]


@pytest.mark.slow
async def test_copies_and_earlier_states_never_duplicate_an_address(
    new_data_directory, tmp_path, no_listeners
):
    async with nodes("a", new_data_directory, tmp_path) as (a,):
        parts = a.parts

        async def import_as(name):
            async def chunks():
                yield archive

            await ended(parts, await parts.imports.receive(name, len(archive), "test", chunks()))
            return vm_named(parts.inventory, name).nics[0]

        await add_network(a)
        wanted = [{"network": "backend", "ips": ["10.20.0.9"], "limit_bits_per_second": 8000}]
        web = await add_vm(a, "web", nics=wanted, publish=[port(443)])
        [nic] = web.nics
        archive = b"".join(
            [chunk async for chunk in parts.exports.send(id_of(parts, "web"), "test")]
        )
        await ended(parts, await parts.clones.clone(CloneVm(vm="web", name="twin"), "test"))
        twin = vm_named(parts.inventory, "twin").nics[0]
        assert (twin.ipv4, twin.publish, twin.limit_bits_per_second) == ("10.20.0.2", (), 8000)
        copy = await import_as("copy")
        assert (copy.ipv4, copy.publish) == ("10.20.0.3", ())
        assert len({nic.mac, twin.mac, copy.mac}) == 3

        await take(parts, "before")
        await parts.inventory.update(web.id, nics=())
        await parts.reservations.release(nic)
        again = await import_as("again")
        assert (again.mac, again.ipv4, again.publish) == (nic.mac, nic.ipv4, nic.publish)
        with pytest.raises(VmConflictError, match="in use by again"):
            await parts.reservations.adopt(web, exactly=True)
        await restore(parts, "before")
        [restored] = vm_named(parts.inventory, "web").nics
        assert (restored.mac != nic.mac, restored.ipv4) == (True, "10.20.0.4")
        for name in ("twin", "copy", "again"):
            await delete_vm(a, name)
        await until_reserved(a, {"web": ["10.20.0.4"]})
        await restore(parts, "before")
        assert vm_named(parts.inventory, "web").nics == (restored,)

        entry, *_ = await parts.trash_store.add_vm(vm_named(parts.inventory, "web"), "fail-over")
        await ended(
            parts, await parts.trash.restore(RestoreTrashEntry(entry=entry.id, name="old"), "")
        )
        await until_reserved(a, {"web": ["10.20.0.4"], "old": ["10.20.0.5"]})


@pytest.mark.slow
async def test_a_create_that_does_not_finish_releases_its_address(
    new_data_directory, tmp_path, monkeypatch
):
    async with nodes("a", new_data_directory, tmp_path) as (a,):
        await add_network(a)
        nics = [{"network": "backend"}]
        request = CreateVm(name="web", disk_bytes=2**20, nics=nics, start=False)

        async def fail(vm, **_):
            raise VmCapacityError("the pool is full")

        monkeypatch.setattr(a.parts.provisioner, "create_vm_files", fail)
        await failure(a.parts, await submit(a.parts, request))
        await until_reserved(a, {})

        a.parts.tasks.close()
        waiting = await submit(a.parts, request)
        await a.parts.reservations.publisher.settle()
        assert list(reserved(a)) == ["web"]
        await a.parts.tasks.cancel(waiting.id)
        await until_reserved(a, {})

        await new_nic(a, "killed")
        await a.stop()
        await a.boot()
        attach(a, a.hosts)
        await a.service.collections.synchronized.wait()
        await until_reserved(a, {})
        assert not a.records.claims


@pytest.mark.slow
async def test_a_reservation_follows_its_vm_and_outlasts_its_node(new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        await add_network(a)
        web = await add_vm(a, "web", "10.20.0.5")
        mac, deleted = web.nics[0].mac, []
        a.service.collections.subscribe(NICS, lambda key: deleted.append(key not in a.records.nics))
        await ended(a.parts, await a.parts.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        await until(lambda: a.records.nics[mac].node == "b")
        await a.is_indexed(web, lambda record: record.node == "b")
        await a.parts.reservations.publisher.settle([mac])
        assert not any(deleted)

        await b.stop()
        with pytest.raises(VmConflictError, match="in use by web"):
            await add_vm(a, "db", "10.20.0.5")
        await a.recover("web", forget=True, node_is_off=True)
        await until_reserved(a, {})
        await add_vm(a, "db", "10.20.0.5")

        await b.boot()
        attach(b, b.hosts)
        await until_reserved(b, {"db": ["10.20.0.5"]})
        await b.parts.reservations.publisher.settle([mac])
        with pytest.raises(VmConflictError, match="in use by db"):
            await b.parts.admission.admit(vm_named(b.parts.inventory, "web"), Purpose.START)
        await delete_vm(a, "db")
        await until_reserved(a, {"web": ["10.20.0.5"]})

        await a.is_indexed(web)
        await b.stop()
        removed = MemberRecord(name="b", address="", since=1, removed=True, by_operator=True)
        await a.service.collections.update(MEMBERS, "b", lambda old: removed)
        await a.parts.reservations.publisher.settle([mac])
        assert list(reserved(a)) == ["web"]  # It might still be recovered.
        await a.service.collections.update(VMS, web.id, lambda old: None)
        await until_reserved(a, {})


@pytest.mark.slow
async def test_existing_and_bridged_vms_need_no_quorum_and_return_to_a_new_state(
    new_data_directory, tmp_path, monkeypatch
):
    monkeypatch.setattr(nic_publisher, "RETRY_SECONDS", 0.05)
    async with nodes("a", new_data_directory, tmp_path) as (a,):
        await add_network(a, default=True)
        web = await add_vm(a, "web")
        await until(lambda: a.parts.saved_networks._saved)

        a.has_quorum = False
        monkeypatch.setattr(reservations, "QUORUM_SECONDS", 0.1)
        await a.parts.admission.admit(web, Purpose.START)
        with pytest.raises(StateUnavailableError, match="quorum"):
            await add_vm(a, "db")
        nic = Nic(kind="bridge", bridge="br0", mac="52:54:00:AA:00:01")
        await a.parts.inventory.save(
            await a.parts.reservations.adopt(Vm(memory_bytes=2**26, name="old", nics=(nic,)))
        )
        a.has_quorum = True
        expected = {"web": ["10.20.0.2"], "old": []}
        await until_reserved(a, expected)

        collections = a.service.collections
        await collections.commit([], [Delete(key) for key in collections.records()])
        collections.reload()
        await until_reserved(a, expected)
        assert (a.records.find("backend").subnets, len(a.records.claims)) == (("10.20.0.0/24",), 1)
