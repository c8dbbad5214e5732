"""QEMU's command line for a VM in a pool that need not exist."""

from pathlib import Path

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.devices.device import LaunchContext
from novacron.vm.devices.registry import device_options
from novacron.vm.qemu.command_line import Invocation, command_line
from novacron.vm.qemu.disk_io import DiskIo
from novacron.vm.spec import Image
from novacron.vm.storage.pools import Pools

BOOT_IMAGES = {
    id: Image(
        id=id,
        name=id,
        kind="boot",
        pool="test",
        file=f"{id}.boot",
        format="raw",
        sha256="",
        size_bytes=1,
        file_bytes=1,
    )
    for id in ("k", "i")
}


def line(
    vm,
    pool="/pool",
    *,
    program="qemu",
    version=(7, 2),
    accelerator="tcg",
    io=None,
    pci_devices=(),
    **mode,
):
    pools = Pools(VmSettings(pools={"test": str(pool)}), DataDirectory(Path("/nonexistent")))
    disks = tuple(disk.model_copy(update={"pool": "test"}) for disk in vm.disks)
    vm = vm.model_copy(update={"pool": "test", "disks": disks})
    devices = device_options(
        vm,
        LaunchContext(
            version,
            accelerator,
            pools,
            BOOT_IMAGES,
            disk_io=io or DiskIo(),
            pci_devices=pci_devices,
        ),
    )
    return command_line(vm, Invocation(program, version, accelerator, **mode), devices)
