"""Networks are created, changed and deleted from several nodes at once."""

from functools import partial

import pytest

from novacron.api.operations.response_models import GuestNetwork as NetworkResponse
from novacron.orchestration.frame.requests import CreateVm, NewNic
from novacron.orchestration.networks.records import NETWORKS, NICS
from novacron.orchestration.networks.requests import EditNetwork
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Firewall, FirewallRule, Nic, Vm
from tests.orchestration.networks.reserving import add_network, add_vm, delete_vm, nodes, outcomes


async def test_simultaneous_networks_never_overlap_or_share_the_default(
    new_data_directory, tmp_path
):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        found = await outcomes(
            partial(add_network, a, "one", "10.1.0.0/16"),
            partial(add_network, b, "two", "10.1.2.0/24"),
            partial(add_network, a, "three", "10.3.0.0/24", default=True),
            partial(add_network, b, "four", "10.4.0.0/24", default=True),
        )
        [refused] = [one for one in found if isinstance(one, Exception)]
        assert "overlaps" in str(refused)
        networks = (await a.service.collections.read_all(NETWORKS)).values()
        assert len({one.id for one in networks}) == 3
        [default] = [one.name for one in networks if one.default]
        other = "four" if default == "three" else "three"
        await a.networks.edit(EditNetwork(network=other.upper(), default=True))
        listed = (await a.networks.list())["networks"]
        assert [one["name"] for one in listed if one["default"]] == [other]


async def test_a_network_is_never_deleted_under_a_new_nic(new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        await add_network(a)
        collections = a.service.collections
        commit, nics = collections.commit, []

        async def commit_after_a_reservation(*arguments, **options):
            collections.commit = commit
            vm = Vm(memory_bytes=2**26, name="web")
            nics.append(await b.parts.reservations.new_nic(vm, NewNic(network="backend")))
            return await commit(*arguments, **options)

        collections.commit = commit_after_a_reservation
        with pytest.raises(VmConflictError, match="in use by web"):
            await a.networks.delete("backend")
        await b.parts.reservations.release(nics[0])

        async def commit_after_the_deletion(*arguments, **options):
            collections.commit = commit
            await b.networks.delete("backend")
            return await commit(*arguments, **options)

        collections.commit = commit_after_the_deletion
        with pytest.raises(VmNotFoundError):
            await a.parts.reservations.new_nic(
                Vm(memory_bytes=2**26, name="db"), NewNic(network="backend")
            )
        assert not await collections.read_all(NICS)


@pytest.mark.slow
async def test_vms_go_where_their_network_is(new_data_directory, tmp_path):
    async with nodes("ab", new_data_directory, tmp_path) as (a, b):
        a.hosts.findings = {"a": {"problem": "no bridge br0"}, "b": {"vhost_net": True}}
        shown = await add_network(a, "lan", bridge="br0", gateways=["10.20.0.1"], default=True)
        NetworkResponse.model_validate(shown)
        assert [(one["ready"], one["why"]) for one in shown["nodes"]] == [
            (False, "no bridge br0"),
            (True, ""),
        ]
        request = CreateVm(name="web", disk_bytes=2**20, start=False)
        plan = await a.parts.vm_creation.placement(request)
        assert (plan["node"], plan["excluded"][0]["why"]) == ("b", "the node lacks network lan")
        assert not a.records.nics
        with pytest.raises(VmUnavailableError, match="no bridge br0"):
            await add_vm(a, "web", nics=[])

        [nic] = (await add_vm(b, "web", nics=[], cpus=2)).nics
        assert (nic.kind, nic.ipv4, nic.static, nic.queues) == ("lan", None, None, 2)
        db = await add_vm(b, "db", "10.20.0.5", network="LAN")
        assert (db.nics[0].static.addresses, db.nics[0].static.gateways) == (
            ("10.20.0.5/24",),
            ("10.20.0.1",),
        )
        with pytest.raises(VmUnavailableError, match="lacks network lan"):
            a.parts.admission.check_host(db)

        with pytest.raises(VmConflictError, match="in use by db, web"):
            await a.networks.delete("lan")
        for name in ("db", "web"):
            await delete_vm(b, name)
        firewall = Firewall(rules=(FirewallRule(peer_network="lan"),))
        user = Vm(
            memory_bytes=2**26, name="mail", nics=(Nic(mac="52:54:00:00:00:01"),), firewall=firewall
        )
        await a.parts.inventory.save(user)
        with pytest.raises(VmConflictError, match="firewall rules of mail"):
            await a.networks.delete("lan")
        await a.parts.inventory.update(user.id, firewall=None)
        assert await a.networks.delete("Lan") == {"name": "lan"}
