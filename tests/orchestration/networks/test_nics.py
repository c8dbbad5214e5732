"""NICs and firewalls change while VMs run, and follow them. The taps are real, but unfiltered."""

from types import SimpleNamespace

import pytest
import trio

from bench.lab.netns import Lab
from novacron.orchestration.frame.requests import EditVm, OfVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.networks.host import HostNetworks
from novacron.orchestration.networks.requests import (
    AddFirewallRule,
    AddNic,
    EditFirewall,
    EditNetwork,
    EditNic,
    OfNic,
    RemoveFirewallRule,
)
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError, VmUnavailableError
from novacron.vm.live import nic_hot_plug
from novacron.vm.versions import check_receiver
from tests.lab.privilege import needs_lab
from tests.orchestration.networks.reserving import add_network, add_vm, nodes, until_reserved
from tests.orchestration.qemu_host import (
    MIB,
    boot,
    create,
    ended,
    failure,
    restore,
    shell,
    state,
    take,
    until,
)
from tests.vm.networks.taps import Switch
from tests.vm_names import vm_named
from tests.waiting import DEADLINE


@pytest.fixture(autouse=True)
def kernel(monkeypatch):
    """Keeps the network service away from this host; counts how often it would be told."""
    found = SimpleNamespace(syncs=0, error=None)

    async def sync(self):
        found.syncs += 1
        if found.error:
            raise found.error

    async def open_port(self, vm, nic):
        raise VmUnavailableError("no tap")

    monkeypatch.setattr(HostNetworks, "sync", sync)
    monkeypatch.setattr(HostNetworks, "open_port", open_port)
    return found


@pytest.fixture
def switch(monkeypatch, kernel):
    with Lab() as lab:
        found = Switch(lab)
        monkeypatch.setattr(HostNetworks, "open_port", found.open_port)
        yield found


async def add(parts, network, **more):
    return await ended(parts, await parts.nics.add(AddNic(vm="web", network=network, **more), "t"))


async def remove(parts, nic):
    return await ended(parts, await parts.nics.remove(OfNic(vm="web", nic=nic), "t"))


async def migrate(parts, to):
    await ended(parts, await parts.migration.migrate(MigrateVm(vm="web", to=to), "t"))


async def add_lan(member, name="office", subnet="10.9.0.0/24", **more):
    await add_network(member, name, subnet, bridge=f"br-{name}", **more)


async def test_nics_of_a_stopped_vm(new_data_directory, tmp_path):
    async with nodes("a", new_data_directory, tmp_path) as [a]:
        parts = a.parts
        for number, name in enumerate(("backend", "other", "third")):
            await add_network(a, name, f"10.2{number}.0.0/24")
        await add_lan(a, gateways=("10.9.0.1",))
        await create(parts, "web", start=False, publish=[{"host_port": 18080, "guest_port": 80}])
        with pytest.raises(VmConflictError, match="already has"):
            await add(parts, "user")
        with pytest.raises(VmConflictError, match="18080"):
            await remove(parts, "user")
        await parts.vms.edit(EditVm(vm="web", publish=()))

        await add(parts, "office", ips=["10.9.0.5"])
        assert vm_named(parts.inventory, "web").nics[1].static.gateways == ()
        await remove(parts, "USER")
        assert vm_named(parts.inventory, "web").nics[0].static.gateways == ("10.9.0.1",)

        nic = (await add(parts, "Backend", ips=["10.20.0.5"]))["nic"]
        listed = state(parts, "web")
        assert listed["addresses"] == ["10.9.0.5", "10.20.0.5"]
        assert listed["networks"] == ["office", "backend"]
        await add(parts, "other")
        await add(parts, "user")
        assert (await add(parts, "third"))["nic"]["name"] == "net4"
        await remove(parts, "third")
        with pytest.raises(VmNotFoundError, match="office"):
            await remove(parts, "third")
        with pytest.raises(VmInvalidError):
            await parts.nics.edit(EditNic(vm="web", nic="user", anti_spoofing=False))

        for reference in nic["mac"].upper().replace(":", "-"), "other", "office":
            await remove(parts, reference)
        await until_reserved(a, {})


async def test_a_trunk_needs_an_untagged_lan_and_no_anti_spoofing(new_data_directory, tmp_path):
    async with nodes("a", new_data_directory, tmp_path) as [a]:
        parts = a.parts

        async def edit(**changes):
            return (await parts.nics.edit(EditNic(vm="web", nic="office", **changes)))["nics"][0]

        await add_network(a)
        await add_lan(a, trunk="all")
        await add_lan(a, "dmz", "10.8.0.0/24", vlan=20)
        await create(parts, "web", start=False)
        await remove(parts, "user")
        for network in "user", "backend", "dmz":
            with pytest.raises(VmInvalidError):
                await add(parts, network, trunk="10", anti_spoofing=network == "user")
        with pytest.raises(VmInvalidError):
            await add(parts, "office", trunk="10")
        added = await add(parts, "office", trunk="21, 10, 20", anti_spoofing=False)
        assert added["nic"]["trunk"] == "10,20-21"
        with pytest.raises(VmUnavailableError, match="VLAN trunk"):
            check_receiver(vm_named(parts.inventory, "web"), 5, "cannot migrate web", "b")

        await take(parts, "before")
        with pytest.raises(VmInvalidError):
            await edit(anti_spoofing=True)
        assert (await edit(limit_bits_per_second=10**6))["trunk"] == "10,20-21"
        assert (await edit(trunk="none", anti_spoofing=True))["trunk"] is None
        assert (await edit(trunk="30", anti_spoofing=False))["trunk"] == "30"
        await restore(parts, "before")
        assert vm_named(parts.inventory, "web").nics[0].trunk == ((30, 30),)


async def test_a_trunk_gets_only_the_vlans_that_its_lan_allows(new_data_directory, tmp_path):
    async with nodes("a", new_data_directory, tmp_path) as [a]:
        parts, trunk = a.parts, {"trunk": "10,20", "anti_spoofing": False}

        async def allow(vlans):
            return await a.networks.edit(EditNetwork(network="office", trunk=vlans))

        async def edit(**changes):
            return (await parts.nics.edit(EditNic(vm="web", nic="office", **changes)))["nics"][-1]

        await add_lan(a)
        await create(parts, "web", start=False)
        with pytest.raises(VmInvalidError, match="--trunk 10,20"):
            await add(parts, "office", **trunk)
        with pytest.raises(VmInvalidError, match="VLAN 10,20"):
            await create(parts, "router", start=False, nics=[{"network": "office", **trunk}])
        assert (await allow("10-20"))["trunk"] == "10-20"
        await add(parts, "office", **trunk)
        with pytest.raises(VmInvalidError, match="VLAN 21"):
            await edit(trunk="10-21")
        await take(parts, "wide")

        assert [nic["blocked_vlans"] for nic in (await allow("10"))["nics"]] == ["20"]
        shown = await parts.firewalls.read(OfVm(vm="web"))
        [passing] = [one["reason"] for one in shown["effective"] if one["traffic"] == "vlan"]
        assert passing.endswith("VLANs 10")
        assert any("VLAN 20" in note for note in shown["notes"])
        assert (await edit(trunk="10,20", ips=["10.9.0.7"]))["trunk"] == "10,20"

        # Imports, clones and restores all reserve their NICs in this way.
        await remove(parts, "office")
        assert "VLAN 20" in (await restore(parts, "wide"))["warning"]
        assert vm_named(parts.inventory, "web").nics[-1].trunk == ((10, 10),)
        assert (await allow("none"))["trunk"] is None


async def test_a_failed_hot_plug_leaves_nothing(new_data_directory, tmp_path):
    async with nodes("a", new_data_directory, tmp_path) as [a]:
        await add_network(a)
        before = await create(a.parts, "web")
        task = await a.parts.nics.add(AddNic(vm="web", network="backend"), "t")
        assert "no tap" in str(await failure(a.parts, task))
        assert vm_named(a.parts.inventory, "web").nics == before.nics
        assert (await a.parts.hypervisor.hardware(before)).nics == before.nics
        await until_reserved(a, {})


async def test_a_firewall_is_saved_and_applied(new_data_directory, tmp_path, kernel):
    async with nodes("ab", new_data_directory, tmp_path) as [a, b]:
        firewalls = a.parts.firewalls

        async def allow(traffic, peer, vm="db"):
            return await firewalls.add_rule(AddFirewallRule(vm=vm, traffic=traffic, peer=peer))

        await add_network(a)
        await add_vm(a, "db", "10.20.0.5")
        await add_vm(b, "web", "10.20.0.6")
        await create(a.parts, "plain", start=False)
        await until_reserved(a, {"db": ["10.20.0.5"], "web": ["10.20.0.6"]})
        peers = ["WEB", "web", "Network:Backend", "10.1.0.5/24", "fd00::1", "any"]
        for peer in peers:
            view = await allow("5432/TCP", peer)
        assert kernel.syncs == len(peers)
        shown = ["web", "network:backend", "10.1.0.0/24", "fd00::1", None]
        assert [rule["peer"] for rule in view["rules"]] == shown
        assert (view["inbound"], view["outbound"]) == ("deny", "allow")

        for peer, vm, error, term in [
            ("plain", "db", VmInvalidError, "no reserved address"),
            ("backend", "db", VmNotFoundError, "no VM"),
            ("network:none", "db", VmNotFoundError, "does not exist"),
            (None, "plain", VmInvalidError, "guest networks"),
        ]:
            with pytest.raises(error, match=term):
                await allow("tcp", peer, vm)
        with pytest.raises(VmNotFoundError):
            await firewalls.remove_rule(RemoveFirewallRule(vm="db", rule=6))

        await b.parts.vms.edit(EditVm(vm="web", name="front"))
        await until_reserved(a, {"db": ["10.20.0.5"], "front": ["10.20.0.6"]})
        view = await firewalls.remove_rule(RemoveFirewallRule(vm="db", rule=2))
        assert [rule["peer"] for rule in view["rules"]][:2] == ["front", "10.1.0.0/24"]

        kernel.error = VmUnavailableError("the service is down")
        with pytest.raises(VmUnavailableError, match="not yet in effect"):
            await firewalls.edit(EditFirewall(vm="db", reset=True))
        assert vm_named(a.parts.inventory, "db").firewall is None


@needs_lab
@pytest.mark.parametrize("hardware", [{}, {"os": "windows", "chipset": "q35"}])
async def test_a_running_vm_gets_ten_nics_and_migrates(
    new_data_directory, tmp_path, switch, hardware
):
    async with nodes("ab", new_data_directory, tmp_path) as [a, b]:
        names = [f"lan{number}" for number in range(10)]
        for name in names:
            await add_lan(a, name, None)
        await create(a.parts, "web", nics=[{"network": one} for one in names[:8]], **hardware)
        added = [(await add(a.parts, one))["nic"] for one in names[8:]]
        model = "e1000e" if hardware else "virtio"
        assert [(nic["name"], nic["model"]) for nic in added] == [("net8", model), ("net9", model)]
        assert switch.tap_count() == 10
        with pytest.raises(VmConflictError, match="at most 10 NICs"):
            await add(a.parts, "user")
        await migrate(a.parts, "b")
        guest = b.parts.power.guest_of(vm_named(b.parts.inventory, "web"))
        shown = await guest.execute("human-monitor-command", {"command-line": "info network"})
        assert shown.count("type=nic") == 10


@needs_lab
async def test_a_migrated_vm_is_announced_only_once_it_runs(new_data_directory, tmp_path, switch):
    async with nodes("ab", new_data_directory, tmp_path) as [a, b]:
        await add_lan(a)
        vm = await add_vm(a, "web", network="office", start=True)
        await a.parts.vms.pause(OfVm(vm="web"))
        task = await a.parts.nics.remove(OfNic(vm="web", nic="office"), "t")
        assert "paused" in str(await failure(a.parts, task))
        with switch.listen_for_announcements() as listener:
            await migrate(a.parts, "b")
            with pytest.raises(BlockingIOError):
                listener.recv(100)
            # QEMU has queued its announcements, and sends them as it resumes.
            await b.parts.vms.resume(OfVm(vm="web"))
            with trio.fail_after(DEADLINE):
                await trio.lowlevel.wait_readable(listener)
            assert listener.recv(100)[6:12].hex(":") == vm.nics[0].mac


@needs_lab
@pytest.mark.slow
async def test_a_guest_keeps_changed_nics_through_migration_and_restore(
    new_data_directory, tmp_path, switch, monkeypatch
):
    async def guest_runs(parts, line):
        deadline = trio.current_time() + DEADLINE
        while not (await shell(parts, f"{line} && echo yes; true")).endswith("yes"):
            assert trio.current_time() < deadline, await shell(parts, "ip address; ip route")
            await trio.sleep(0.2)

    async with nodes("ab", new_data_directory, tmp_path) as [a, b]:
        a.hosts.findings = {name: {"vhost_net": True} for name in "ab"}  # for several queues
        await add_lan(a, mtu=1400, gateways=("10.9.0.1",))
        await add_lan(a, "other", None)
        nics = [{"network": "other"}, {"network": "office", "ips": ["10.9.0.5"]}]
        await boot(a.parts, nics=nics, cpus=2, memory_bytes=128 * MIB)
        await guest_runs(a.parts, "ping -c1 -W1 10.9.0.1")
        facts = "cd /sys/class/net/eth1; cat mtu; ls -d queues/rx-* | wc -l"
        assert (await shell(a.parts, facts)).split() == ["1400", "2"]

        # A removal that is cancelled after the guest has released the NIC plugs it in again.
        unplug, unplugged = nic_hot_plug.unplug, trio.Event()

        async def unplug_and_hang(*arguments):
            await unplug(*arguments)
            unplugged.set()
            await trio.sleep_forever()

        with monkeypatch.context() as patch:
            patch.setattr(nic_hot_plug, "unplug", unplug_and_hang)
            task = await a.parts.nics.remove(OfNic(vm="web", nic="other"), "t")
            with trio.fail_after(DEADLINE):
                await unplugged.wait()
        await a.parts.tasks.cancel(task.id)
        assert (await a.parts.tasks.wait_ended(task.id)).state == "cancelled"
        await guest_runs(a.parts, "test -e /sys/class/net/eth0")

        await add(a.parts, "user")
        await guest_runs(a.parts, "ip -4 address show eth2 | grep -q 10.0.2.15")
        await remove(a.parts, "other")
        await until(lambda: switch.tap_count() == 1, "the removal of the tap")
        await a.parts.nics.edit(EditNic(vm="web", nic="office", limit_bits_per_second=10**6))
        await take(a.parts, "limited", memory=True)
        view = await a.parts.nics.edit(EditNic(vm="web", nic="office", limit_bits_per_second=0))
        assert not view["restart_needed"]

        await migrate(a.parts, "b")
        await guest_runs(b.parts, "ping -c1 -W1 10.9.0.1")
        await restore(b.parts, "limited")
        await guest_runs(b.parts, "ping -c1 -W1 10.9.0.1")
        vm = vm_named(b.parts.inventory, "web")
        assert [(nic.slot, nic.limit_bits_per_second) for nic in vm.nics] == [(4, 0), (5, 0)]
        async with await b.parts.power.state(vm.id).guest.connect_port(80):
            pass
