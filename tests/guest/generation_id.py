"""A guest notices that its time has gone back. ``make test-release`` runs this.

It boots the lab's kernel, because the cloud kernel lacks the vmgenid driver.
"""

import pytest

from tests.guest.emulated_devices import KERNEL, prints
from tests.guest.emulated_devices import initrd as initrd
from tests.orchestration.conftest import hosts as hosts
from tests.orchestration.migration.test_migrations import move
from tests.orchestration.qemu_host import answering, boot, bring, restore, shell, take

pytestmark = pytest.mark.timeout(600)
RESEEDS = "dmesg | grep -c 'crng reseeded due to virtual machine fork'"
NOTIFICATIONS = "awk '{print $1}' /sys/firmware/acpi/interrupts/gpe05"


@pytest.mark.parametrize(("chipset", "firmware"), [("i440fx", "bios"), ("q35", "uefi")])
async def test_each_restore_of_a_snapshot_reseeds_the_kernel_and_a_migration_does_not(
    hosts, initrd, chipset, firmware
):
    async with hosts[0].running() as a, hosts[1].running() as b:
        await bring(a, "kernel", next(KERNEL.glob("boot/vmlinuz-*")))
        await bring(a, "initrd", initrd)
        await boot(a, vmgenid=True, chipset=chipset, firmware=firmware)
        # This waits for the first seed, before which the kernel reports no other.
        await shell(a, "head -c 1 /dev/random >/dev/null")
        await take(a, "before")
        await prints(a, RESEEDS, "0")
        drawn = set()
        for _ in range(2):
            await restore(a, "before")
            await answering(a)
            await prints(a, RESEEDS, "1")
            drawn.add(await shell(a, "head -c 16 /dev/urandom | md5sum"))
        assert len(drawn) == 2

        # QEMU notifies the guest here too, which finds the same ID.
        await move(a, "b")
        await answering(b)
        await prints(b, NOTIFICATIONS, "2")
        await prints(b, RESEEDS, "1")
