"""The contract of every network driver, and what distinguishes the drivers."""

import re
import subprocess

import pytest

from bench.lab.netns import Lab
from novacron.orchestration.host import run_state
from novacron.vm.devices.device import LaunchContext
from novacron.vm.devices.nic import QUEUES, check_queues_apply, nic_of
from novacron.vm.devices.registry import device_options, validate_devices
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.live import hot_plug, nic_hot_plug
from novacron.vm.networks.description import MAX_DEFAULT_QUEUES
from novacron.vm.networks.driver import TapSources
from novacron.vm.networks.drivers import DRIVERS, driver_of
from novacron.vm.qemu.installation import PROGRAM
from novacron.vm.settings import MAX_NIC_QUEUES
from novacron.vm.spec import Nic, Publish, Vm
from novacron.vm.versions import check_receiver
from tests.lab.privilege import needs_lab
from tests.orchestration.qemu_host import MIB, Host
from tests.vm.networks.taps import Switch

MAC = "52:54:00:00:00:01"
NICS = {
    "user": Nic(mac=MAC, slot=5),
    "bridge": Nic(kind="bridge", bridge="br0", mac=MAC, slot=5),
    "lan": Nic(kind="lan", network="office", mac=MAC, slot=5, mtu=9000),
    "private": Nic(kind="private", network="backend", mac=MAC, slot=5, mtu=1450, queues=4),
}
every_driver = pytest.mark.parametrize("nic", [NICS[kind] for kind in DRIVERS], ids=list(DRIVERS))


def vm_with(*nics):
    return Vm(name="web", memory_bytes=64 * MIB, machine_type="pc", nics=nics)


def options(*nics, version=(7, 2), vhost_slots=()):
    context = LaunchContext(version, "tcg", None, {}, vhost_slots)
    found = device_options(vm_with(*nics), context).options
    return [value for name, value in found if name == "netdev" or "virtio-net" in (value or "")]


@every_driver
def test_neither_other_nics_nor_vhost_net_change_the_device(nic):
    validate_devices(vm_with(nic))
    first = NICS["private"].model_copy(update={"slot": 3})
    alone, with_vhost = options(nic), options(first, nic, vhost_slots={3, 5})[2:]
    assert alone[1] == with_vhost[1]
    assert ",id=net2" in alone[0]
    assert ",id=net2" in with_vhost[0]


TUNNELS = {"host_tunnel", "host_tunnel_csum", "guest_tunnel", "guest_tunnel_csum"}
USO = {"host_uso", "guest_uso4", "guest_uso6"}


def turned_off(nic, version, portable):
    vm = vm_with(nic).model_copy(update={"portable_nics": portable})
    found = device_options(vm, LaunchContext(version, "tcg", None, {})).options
    [device] = [value for _, value in found if "virtio-net" in (value or "")]
    return {one.removesuffix("=off") for one in device.split(",") if one.endswith("=off")}


@pytest.mark.parametrize("kind", ["bridge", "lan", "private"])
def test_a_nic_with_a_tap_offers_no_feature_that_depends_on_the_hosts_kernel(kind):
    versions = (6, 2), (7, 2), (8, 2), (10, 1), (10, 2)
    older = {"queue_reset", *USO}
    expected = [set(), {"queue_reset"}, older, older, older | TUNNELS]
    assert [turned_off(NICS[kind], version, True) for version in versions] == expected


def test_a_guest_that_an_earlier_release_booted_resumes_with_the_features_it_had():
    assert turned_off(NICS["bridge"], (10, 2), False) == set()
    assert turned_off(NICS["lan"], (10, 2), False) == {"queue_reset", *USO}


SAME_ON_EVERY_HOST = """
    any_layout ctrl_guest_offloads ctrl_mac_addr ctrl_rx ctrl_rx_extra ctrl_vlan ctrl_vq csum event_idx
    gso guest_announce guest_csum guest_ecn guest_tso4 guest_tso6 guest_ufo host_ecn host_tso4 host_tso6
    host_ufo indirect_desc mrg_rxbuf notify_on_empty status use-disabled-flag use-started
"""
"""QEMU provides these itself, or every kernel since 4.15 does."""


def test_every_nic_feature_of_the_installed_qemu_is_known_to_be_portable_or_is_turned_off():
    def ask(*arguments):
        return subprocess.run(
            [PROGRAM, *arguments], capture_output=True, text=True, check=True
        ).stdout

    version = tuple(map(int, re.search(r"version (\d+)\.(\d+)", ask("-version")).groups()))
    properties = ask("-device", "virtio-net-device,help")
    known = set(re.findall(r"^ +([\w-]+)=<bool>", properties, re.M))
    on = set(re.findall(r"^ +(?!x-)([\w-]+)=<bool>.*\(default: (?:true|on)\)", properties, re.M))
    off = turned_off(NICS["lan"], version, True)
    assert "csum" in on
    assert off <= known
    assert on - off <= set(SAME_ON_EVERY_HOST.split())


def test_descriptors_are_numbered_in_the_order_in_which_they_are_opened():
    first = NICS["private"].model_copy(update={"slot": 3, "queues": 2})
    found = options(first, NICS["lan"], NICS["bridge"], vhost_slots={3})
    assert found[::2] == [
        "tap,id=net0,fds=4:5,vhost=on,vhostfds=6:7",
        "tap,id=net2,fd=8",
        "tap,id=net2,fd=9",
    ]
    assert found[1].endswith(",host_mtu=1450,mq=on,vectors=6,queue_reset=off")
    assert options(NICS["lan"], vhost_slots={5})[0].endswith("fd=4,vhost=on,vhostfd=5")
    assert "queue_reset" not in options(first, version=(6, 2))[1]
    assert "host_uso=off" in options(first, version=(10, 0))[1]
    assert QUEUES[-1] == MAX_DEFAULT_QUEUES


@pytest.mark.parametrize(
    ("kind", "change"),
    [
        ("user", {"queues": 2}),
        ("bridge", {"queues": 2}),
        ("lan", {"queues": 0}),
        ("lan", {"queues": 9}),
        ("lan", {"mtu": 0}),
        ("private", {"network": None}),
    ],
)
def test_a_nic_that_no_host_could_connect_is_refused(kind, change):
    with pytest.raises(VmInvalidError):
        validate_devices(vm_with(NICS[kind].model_copy(update=change)))


async def test_a_node_without_guest_networks_says_so():
    with pytest.raises(VmUnavailableError, match="office"):
        await driver_of(NICS["lan"]).open(vm_with(), TapSources(None, None))


@pytest.fixture
def switch():
    with Lab() as lab:
        yield Switch(lab)


@pytest.fixture
async def start(tmp_path, switch):
    """Starts a QEMU whose vCPU never runs."""
    host = Host(tmp_path)

    async def start_paused(parts, vm):
        parts.hypervisor.ports = parts.hypervisor._bridges = switch
        (parts.pools.get("local").vms / vm.id).mkdir()
        guest = await parts.hypervisor.start(vm, {}, paused=True)
        parts.power._start_supervising_guest(guest, run_state.adopted)
        await guest.wait_started(60)
        assert not guest.ended.is_set(), parts.hypervisor.last_error(vm.id)
        return guest

    yield host, start_paused
    host.end()


async def described(guest):
    """The NICs and their netdevs, without the numbers of descriptors."""
    text = await guest.execute("human-monitor-command", {"command-line": "info network"})
    return [line.split(",fd=")[0] for line in text.splitlines()]


@needs_lab
@every_driver
async def test_a_hot_plugged_nic_equals_one_from_the_command_line(start, switch, nic):
    host, start_paused = start
    async with host.running() as parts:
        cold, vm = await start_paused(parts, vm_with(nic)), vm_with()
        hot = await start_paused(parts, vm)
        for _ in range(2):
            await nic_hot_plug.plug(parts.hypervisor, hot, vm, nic)
        assert await hot_plug.is_attached(hot, nic_of(nic, vm_with(nic)).device_id)
        assert await described(hot) == await described(cold)
        assert (hot.bridged, hot.user_netdev) == (cold.bridged, cold.user_netdev)
        assert (await parts.hypervisor.hardware(vm)).nics == (nic,)
        assert switch.tap_count() == (0 if nic.kind == "user" else 2)


@needs_lab
async def test_qemu_gets_the_most_queues_that_a_vm_can_have(start):
    host, start_paused = start
    kinds = enumerate(("bridge", "bridge", "lan", "private"), 3)
    vm = vm_with(*(NICS[kind].model_copy(update={"slot": slot}) for slot, kind in kinds))
    vm = vm.model_copy(update={"cpus": MAX_NIC_QUEUES, "nic_queues": MAX_NIC_QUEUES})
    async with host.running() as parts:
        lines = await described(await start_paused(parts, vm))
    assert sum("type=tap" in line for line in lines) == 4 * MAX_NIC_QUEUES


@needs_lab
async def test_a_hot_plugged_nic_gets_the_queues_that_the_vm_started_with(start):
    host, start_paused = start
    vm = vm_with().model_copy(update={"cpus": 3, "nic_queues": 16})
    async with host.running() as parts:
        guest = await start_paused(parts, vm)
        edited = vm.model_copy(update={"cpus": 8})
        await nic_hot_plug.plug(parts.hypervisor, guest, edited, NICS["bridge"])
        assert sum("type=tap" in line for line in await described(guest)) == 3


@pytest.mark.parametrize(
    ("nic", "queues"),
    [
        (NICS["bridge"], 12),
        (NICS["private"], 12),
        (NICS["user"], 1),
        (NICS["bridge"].model_copy(update={"model": "e1000e"}), 1),
    ],
)
def test_a_virtio_nic_with_a_tap_has_up_to_one_queue_for_each_vcpu(nic, queues):
    vm = vm_with(nic).model_copy(update={"cpus": 12, "nic_queues": 64})
    validate_devices(vm)
    assert nic_of(nic, vm).queues == queues
    with pytest.raises(VmUnavailableError, match="--nic-queues"):
        check_receiver(vm, 7, "cannot migrate web", "old")
    if queues == 1:
        with pytest.raises(VmInvalidError, match="only one"):
            check_queues_apply(vm)


@needs_lab
async def test_unplugging_closes_a_tap_that_an_interrupted_hot_plug_left(
    start, switch, monkeypatch
):
    host, start_paused = start
    vm, nic = vm_with(), NICS["private"]
    async with host.running() as parts:
        guest = await start_paused(parts, vm)
        execute = guest.execute
        for failing in ("netdev_add", "device_add"):

            async def interrupted(command, *arguments, failing=failing, **more):
                if command == failing:
                    raise VmUnavailableError("interrupted")
                return await execute(command, *arguments, **more)

            monkeypatch.setattr(guest, "execute", interrupted)
            with pytest.raises(VmUnavailableError):
                await nic_hot_plug.plug(parts.hypervisor, guest, vm, nic)
            assert switch.tap_count() == 1
            await nic_hot_plug.unplug(parts.hypervisor, guest, vm, nic)
            assert switch.tap_count() == 0


def test_published_ports_are_the_same_for_qmp_and_the_command_line():
    nic = Nic(mac=MAC, publish=(Publish(host_port=8080, guest_port=80),))
    assert options(nic)[0] == "user,id=net0,hostfwd=tcp:127.0.0.1:8080-:80"
    assert nic_of(nic, vm_with(nic)).qemu_netdev_arguments((), ())["hostfwd"] == [
        {"str": "tcp:127.0.0.1:8080-:80"}
    ]
