"""OVMF finds room for a GPU's BAR. QEMU's test device stands in for the GPU."""

import json
import re
import socket
import subprocess

import pytest

from novacron.units import GIB, MIB
from novacron.vm.passthrough import sysfs
from novacron.vm.passthrough.sysfs import HostDevice
from novacron.vm.qemu.installation import PROGRAM
from novacron.vm.spec import Vm
from novacron.vm.uefi.templates import find_template
from tests.sampling import share
from tests.vm.devices.lines import line
from tests.waiting import wait_until

GPU = HostDevice("0000:01:00", ("0000:01:00.0",))


def gpu_vm(**more):
    settings = {"firmware": "uefi", "chipset": "q35", "pci_devices": ("gpu",), **more}
    machine_type = "q35" if settings["chipset"] == "q35" else "pc"
    settings.setdefault("memory_bytes", 256 * MIB)
    return Vm(name="train", machine_type=machine_type, **settings)


def test_only_a_vm_with_a_host_device_gets_the_hosts_address_width():
    assert "phys-bits" not in " ".join(line(gpu_vm(pci_devices=()), accelerator="kvm"))
    devices = [GPU, GPU._replace(address_bits=43)]
    found = line(gpu_vm(memory_bytes=4 * GIB), accelerator="kvm", pci_devices=devices)
    properties = {"pdpe1gb=on", "host-phys-bits=on", "host-phys-bits-limit=43"}
    assert {f"x86_64-cpu.{one}" for one in properties} <= set(found)
    assert "x86_64-cpu.phys-bits=42" in line(gpu_vm(memory_bytes=4 * GIB), pci_devices=[GPU])
    small = line(gpu_vm(), accelerator="kvm", pci_devices=[GPU])
    assert "x86_64-cpu.host-phys-bits-limit=42" in small


@pytest.mark.parametrize(
    ("cpu_bits", "iommu", "bits"), [(46, "d2008c40660462", 39), (39, None, 39), (52, None, 46)]
)
def test_the_address_width_is_what_cpu_and_iommu_can_map(
    monkeypatch, tmp_path, cpu_bits, iommu, bits
):
    monkeypatch.setattr(sysfs, "DEVICES", tmp_path)
    monkeypatch.setattr(sysfs, "CPU_INFO", tmp_path / "cpuinfo")
    sysfs.CPU_INFO.write_text(
        f"cpu MHz\t: 1\naddress sizes\t: {cpu_bits} bits physical, 48 bits virtual\n"
    )
    (unit := tmp_path / GPU.functions[0] / "iommu/intel-iommu").mkdir(parents=True)
    if iommu:
        (unit / "cap").write_text(f"{iommu}\n")
    assert sysfs.inspect(GPU.address, [GPU.address]).address_bits == bits


def large_bars(buses):
    for device in (one for bus in buses for one in bus.get("devices", ())):
        yield from (one for one in device["regions"] if one["size"] == 64 * GIB)
        yield from large_bars([device.get("pci_bridge", {})])


HOSTS = [
    (39, {}),
    (46, {"secure_boot": True}),
    (46, {"memory_bytes": 4 * GIB}),
    (40, {}),
    (46, {}),
    (39, {"secure_boot": True}),
    (46, {"chipset": "i440fx"}),
]


@pytest.mark.slow
@pytest.mark.parametrize(("bits", "settings"), share(HOSTS, len(HOSTS)), ids=str)
def test_uefi_maps_a_bar_of_64_gib_and_reaches_its_boot_manager(tmp_path, bits, settings):
    vm = gpu_vm(**settings)
    (home := tmp_path / "machines" / vm.id).mkdir(parents=True)
    (home / "uefi-variables.fd").write_bytes(find_template(secure_boot=vm.secure_boot).content)
    argv = line(vm, tmp_path, program=PROGRAM, pci_devices=[GPU._replace(address_bits=bits)])
    argv = [re.sub("vfio-pci,host=[^,]+", "pci-testdev,membar=64G", word) for word in argv]
    console = tmp_path / "console.log"
    with subprocess.Popen(argv, cwd=tmp_path) as qemu, socket.socket(socket.AF_UNIX) as monitor:
        try:
            wait_until(
                lambda: console.exists() and re.search(b"BdsDxe|Shell", console.read_bytes())
            )
            monitor.connect(str(tmp_path / "qmp"))
            monitor.sendall(b'{"execute": "qmp_capabilities"}{"execute": "query-pci", "id": 1}')
            with monitor.makefile() as replies:
                buses = next(one for one in map(json.loads, replies) if "id" in one)["return"]
        finally:
            qemu.kill()
    [bar] = large_bars(buses)
    assert 4 * GIB <= bar["address"] <= 2**bits - 64 * GIB
