"""Imports, clones and restores bring back NICs whose addresses may be another VM's by now."""

from types import SimpleNamespace

import pytest

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.requests import EditVm, OfVm
from novacron.orchestration.networks import availability, listeners
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.records import NICS
from novacron.orchestration.networks.requests import AddNic, EditFirewall
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.orchestration.storage.requests import CloneVm
from novacron.vm.cloud_init.seed import instance_id
from novacron.vm.errors import VmInvalidError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Nic, Vm
from tests.orchestration.networks.reserving import (
    add_network,
    add_vm,
    delete_vm,
    nodes,
    until_reserved,
)
from tests.orchestration.qemu_host import ended, restore, take, until
from tests.vm_names import id_of, vm_named

HTTPS = {"host_address": "0.0.0.0", "host_port": 443, "guest_port": 80}


@pytest.fixture(autouse=True)
def no_host(monkeypatch):
    """Keeps the network service and this host's listeners out of the tests."""

    async def sync(self):
        pass

    monkeypatch.setattr(HostNetworks, "sync", sync)
    monkeypatch.setattr(listeners, "_served_ports", set)


@pytest.mark.slow
async def test_clones_and_imports_warn_of_the_addresses_and_ports_that_they_lose(
    new_data_directory, tmp_path
):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        await add_network(a)
        await add_network(a, "office", "10.9.0.0/24", bridge="br0")
        nics = [
            {"network": "backend", "ips": ["10.20.0.9"]},
            {"network": "office", "ips": ["10.9.0.5"]},
        ]
        web = await add_vm(a, "web", nics=nics, publish=[HTTPS])
        archive = b"".join(
            [chunk async for chunk in a.parts.exports.send(id_of(a.parts, "web"), "test")]
        )
        clone = await ended(a.parts, await a.parts.clones.clone(CloneVm(vm="web", name="twin"), ""))
        assert "office uses the LAN's DHCP" in clone["warning"]
        assert "backend" not in clone["warning"]
        await delete_vm(a, "twin")
        await a.parts.vms.edit(EditVm(vm="web", name="www"))

        async def chunks():
            yield archive

        result = await ended(b.parts, await b.parts.imports.receive("", len(archive), "", chunks()))
        for lost in ("10.20.0.9", "10.9.0.5", "DHCP", "0.0.0.0:443/tcp"):
            assert lost in result["warning"]
        # It has other MACs, which cloud-init configures only in a new instance.
        assert instance_id(vm_named(b.parts.inventory, "web")) != instance_id(web)


@pytest.mark.slow
async def test_warnings_name_unfiltered_nics_and_those_that_a_snapshot_restore_removes(
    new_data_directory, tmp_path
):
    async with nodes("a", new_data_directory, tmp_path) as (a,):
        parts = a.parts

        async def add(network):
            return await ended(parts, await parts.nics.add(AddNic(vm="web", network=network), ""))

        await add_network(a)
        await add_network(a, "office", "10.9.0.0/24", bridge="br0")
        with pytest.raises(VmInvalidError, match="--network user"):
            await add_vm(a, "web", network="office", host_loopback=True)
        web = await add_vm(a, "web", network="office")
        await take(parts, "before")
        assert "warning" not in await restore(parts, "before")

        await until(lambda: not parts.tasks.busy(web.id))
        firewall = await parts.firewalls.edit(EditFirewall(vm="web", outbound="deny"))
        assert firewall["unfiltered"] == []
        assert "firewall does not filter" in (await add("user"))["warning"]
        assert (await parts.firewalls.read(OfVm(vm="web")))["unfiltered"] == ["user"]
        await add("backend")
        await parts.vms.edit(EditVm(vm="web", publish=[HTTPS]))
        warning = (await restore(parts, "before"))["warning"]
        assert "backend, and released 10.20.0.2, port 0.0.0.0:443/tcp" in warning
        await until_reserved(a, {"web": []})


async def test_an_imported_user_nic_does_not_get_a_port_of_a_gateway(new_data_directory, tmp_path):
    async with nodes("a", new_data_directory, tmp_path) as (a,):
        await add_network(a)
        await add_vm(a, "old", network="user", publish=[HTTPS, HTTPS | {"host_port": 8443}])
        archive = b"".join(
            [chunk async for chunk in a.parts.exports.send(id_of(a.parts, "old"), "test")]
        )
        await delete_vm(a, "old")
        await until(lambda: not a.records.vms, "the deletion")
        await add_vm(a, "web", publish=[HTTPS])

        async def chunks():
            yield archive

        result = await ended(a.parts, await a.parts.imports.receive("", len(archive), "", chunks()))
        assert "0.0.0.0:443/tcp" in result["warning"]
        ports = vm_named(a.parts.inventory, "old").published_ports()
        assert [one.host_port for one in ports] == [8443]


async def test_a_restored_record_does_not_take_an_address_back(new_data_directory, tmp_path):
    async with nodes("a", new_data_directory, tmp_path) as (a,):
        await add_network(a)
        [nic] = (await add_vm(a, "web", "10.20.0.5", publish=[HTTPS])).nics
        current, mac = a.records.nics[nic.mac], "52:54:00:00:00:01"
        changes = {"vm_id": "old", "node": "down", "addresses": ("10.20.0.5", "fd00::5")}
        await a.service.collections.update(NICS, mac, lambda _: current.model_copy(update=changes))
        records = a.parts.reservations.ledger.in_force()
        assert (records[mac].addresses, records[mac].publish) == (("fd00::5",), ())
        assert records[nic.mac].addresses == ("10.20.0.5",)
        assert records[nic.mac].publish == nic.publish


async def test_a_network_is_unavailable_and_not_missing_while_the_cluster_state_is_unknown():
    nic = Nic(kind="private", network="backend", mac="52:54:00:00:00:01")
    vm = Vm(name="web", memory_bytes=2**26, nics=(nic,))
    # It cannot be started, as a refusal on a standalone node must not do.
    state = SimpleNamespace(is_standalone=True, started_service=None)
    networks = availability.NetworkAvailability(NetworkTopology(ClusterRecords(state)))
    with pytest.raises(VmNotFoundError):
        await networks.check(vm, "cannot import web", arriving=True)
    state.is_standalone = False
    with pytest.raises(VmUnavailableError):
        networks.check_now(vm, "cannot start web", arriving=False)
