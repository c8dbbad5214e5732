"""PCI passthrough on a made-up sysfs. ``tests/lab/guest/pci_passthrough.py`` has real VFIO."""

import re
import subprocess

import pytest
import trio

from novacron.orchestration.checks.doctor.pci import check_devices
from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes.status import read_host
from novacron.orchestration.scheduler.candidates import build_fleet, host_of, need_of
from novacron.vm.devices.passthrough import PciPassthrough
from novacron.vm.errors import VmCapacityError, VmConflictError, VmUnavailableError
from novacron.vm.passthrough import sysfs
from novacron.vm.passthrough.allocator import PciAllocator
from novacron.vm.qemu import local_processes
from novacron.vm.spec import Vm
from tests.orchestration.qemu_host import MIB, create, ended, take
from tests.vm_names import vm_named

FUNCTIONS = {
    "00:01.0": ("1", "pcieport"),
    "01:00.0": ("1", "vfio-pci"),
    "01:00.1": ("1", "vfio-pci"),
    "0a:00.3": ("2", "mlx5_vfio_pci"),
    "03:00.0": ("", "vfio-pci"),
    "04:00.0": ("4", "vfio-pci"),
    "04:00.1": ("4", "snd_hda_intel"),
    "05:00.0": ("5", "vfio-pci"),
    "06:00.0": ("6", "vfio-pci"),
}
WEB = Vm(name="web", memory_bytes=64 * MIB, pci_devices=("gpu",))


@pytest.fixture(autouse=True)
def made_up_devices(tmp_path_factory, monkeypatch):
    root = tmp_path_factory.mktemp("sys")
    monkeypatch.setattr(sysfs, "DEVICES", root)
    monkeypatch.setattr(sysfs, "VFIO", root)
    for file in ("vfio", "1", "2", "4"):
        (root / file).touch()
    for address, (group, driver) in FUNCTIONS.items():
        (device := root / f"0000:{address}").mkdir()
        (device / "driver").symlink_to(f"../drivers/{driver}")
        if group:
            (root / "groups" / group / "devices" / device.name).mkdir(parents=True)
            (device / "iommu_group").symlink_to(f"../groups/{group}")
    real = PciPassthrough.qemu_options
    monkeypatch.setattr(
        PciPassthrough,
        "qemu_options",
        lambda *given: [(k, re.sub("vfio-pci,host=[^,]+", "edu", v)) for k, v in real(*given)],
    )


class LimitedLauncher:
    processes = local_processes

    async def hello(self):
        return 1, 999

    async def run_and_capture(self, *argv):
        limited = ["prlimit", "--memlock=65536", *argv]
        return (await trio.run_process(limited, capture_stdout=True)).stdout.decode()


@pytest.mark.parametrize(
    ("addresses", "code", "why"),
    [
        (["09:00"], "pci.absent", "no PCI device 0000:09:00"),
        (["03:00.0"], "pci.no_iommu", "no IOMMU"),
        (["04:00"], "pci.not_bound", "0000:04:00.1 is bound to snd_hda_intel"),
        (["04:00.0"], "pci.group_shared", "group 4 with 0000:04:00.1"),
        (["01:00.0", "01:00.1"], "pci.group_shared", "lists separately"),
        (["05:00.0"], "pci.permission", "may not open"),
        (["01:00"], "pci.memlock", "may lock only 64"),
    ],
)
async def test_a_start_and_the_doctor_name_the_obstacle(addresses, code, why):
    allocator = PciAllocator({"gpu": addresses}, LimitedLauncher())
    with pytest.raises(VmUnavailableError, match=why):
        await allocator.choose(WEB, "cannot start web")
    finding = await check_devices(allocator, LimitedLauncher(), "gpu")
    assert (finding.status, finding.code) == ("failed", code)


async def test_a_qemu_from_before_the_node_started_has_its_device_until_it_exits():
    allocator = PciAllocator({"gpu": ["06:00"]}, LimitedLauncher())
    argv = ["qemu", "-c", "echo; read line", "-name", "guest=db,x", "-uuid", "db-id"]
    argv += ["-device", "vfio-pci,host=0000:06:00.0,bus=hostbus"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(argv, executable="/bin/sh", **pipes) as qemu:  # noqa: ASYNC220
        qemu.stdout.readline()
        assert await allocator.count_free() == {"gpu": 0}
        with pytest.raises(VmCapacityError, match="in use by db"):
            await allocator.choose(WEB, "cannot start web")
    assert await allocator.count_free() == {"gpu": 1}


@pytest.fixture
def no_memlock_limit(monkeypatch):
    """The emulated device locks nothing, and a developer's limit is low."""
    monkeypatch.setattr("novacron.vm.passthrough.permissions.DEVICE_MEMORY_BYTES", -(2**48))


@pytest.mark.slow
async def test_three_vms_that_start_at_once_compete_for_two_devices(host, no_memlock_limit):
    async with host.running(pci_devices={"gpu": ("01:00", "0A:00.3")}) as parts:
        vms = [await create(parts, name, pci_devices=("gpu",), start=False) for name in "xyz"]
        status = read_host((await parts.own_host.status()).to_wire())
        bare = status._replace(id="bare", name="bare", pci_free={})
        fleet = await build_fleet([host_of(status, ()), host_of(bare, ())], 1.0)
        need = need_of(vms[0], status, runs=True)
        for _ in range(2):
            assert fleet.decide(need).best_host.id == status.id
            fleet.add_vm(need, fleet.host_index(status.id))
        assert fleet.decide(need).excluded == {
            "bare": "the node has no PCI device named gpu",
            status.id: "not enough PCI devices named gpu: 1 needed, 0 free and usable",
        }
        refused = []

        async def start(vm):
            try:
                await parts.power.start(vm)
            except VmCapacityError:
                refused.append(vm)

        async with trio.open_nursery() as nursery:
            for vm in vms:
                nursery.start_soon(start, vm)
        [last] = refused
        assert (await parts.own_host.status()).pci_free == {"gpu": 0}
        await parts.power.stop(parts.power.running()[0], force=True, timeout_seconds=0)
        await parts.power.start(last)


@pytest.mark.slow
async def test_only_disks_are_saved_and_only_a_node_with_the_name_takes_it(hosts, no_memlock_limit):
    migration = MigrateVm(vm="web", to="b")
    async with hosts[0].running(pci_devices={"gpu": ("01:00",)}) as a:
        web = await create(a, "web", pci_devices=("gpu",), chipset="q35")
        await take(a, "disks", memory=False)
        async with hosts[1].running() as b:
            with pytest.raises(VmConflictError, match="PCI device"):
                await a.migration.migrate(migration, "test")
            with pytest.raises(VmUnavailableError, match="no PCI device named gpu"):
                await a.migration.migrate(MigrateVm(vm="web", to="b", offline=True), "test")
            await b.admission.admit(WEB.model_copy(update={"name": "old"}), Purpose.IMPORT)
        await a.power.stop(web, force=True, timeout_seconds=0)
        async with hosts[1].running(pci_devices={"gpu": ("0a:00.3",)}) as b:
            await ended(a, await a.migration.migrate(migration, "test"))
            await b.power.start(vm_named(b.inventory, "web"))
            assert await a.hypervisor.pci.count_free() == {"gpu": 1}
            # The running VM keeps the device that its next start will lack.
            await b.vms.edit(EditVm(vm="web", pci_devices=()))
            assert await b.hypervisor.pci.count_free() == {"gpu": 0}
            with pytest.raises(VmConflictError, match="PCI device"):
                await take(b, "all", memory=True)
