"""Each CPU level, chipset and firmware, and the largest guests. `make test-release` runs this.

QEMU emulates no AVX-512, so x86-64-v4 is booted only where KVM offers it. Under Secure Boot the
small guest loads no modules and so has no agent: ``secure_boot.py`` asks its console instead.
"""

import pytest

from guest.build import APPEND, build
from guest.isolation import isolate_network
from novacron.placement.processors import LEVELS
from novacron.units import GIB
from novacron.vm.qemu.address_space import MAX_MEMORY_BYTES
from tests.guest.test_hardware import boot_and_compare
from tests.orchestration.conftest import host as host
from tests.orchestration.qemu_host import shell

pytestmark = pytest.mark.timeout(1800)

BOARDS = {
    "i440fx-bios": {},
    "i440fx-uefi": {"firmware": "uefi"},
    "q35-bios": {"chipset": "q35"},
    "q35-uefi": {"chipset": "q35", "firmware": "uefi"},
}


@pytest.fixture(scope="module", autouse=True)
def _built_and_isolated():
    build(print)
    isolate_network()


@pytest.mark.parametrize("board", BOARDS)
@pytest.mark.parametrize("level", ["x86-64-v2", "x86-64-v3", "x86-64-v4"])
async def test_a_guest_finds_its_level_on_each_board(host, level, board):
    async with host.running() as parts:
        await parts.hypervisor.probe_host()
        if level == "x86-64-v4" and not parts.hypervisor.cpu.host_features.issuperset(LEVELS[0]):
            pytest.skip("needs KVM on a host with AVX-512")
        shown, _ = await boot_and_compare(parts, level, **BOARDS[board])
        assert shown["cpu_warning"] == ""


@pytest.mark.parametrize(
    "model", ["Nehalem,+aes,+avx2", "qemu64,+aes,+avx,+popcnt,+ssse3,+sse4.1,+sse4.2"]
)
async def test_a_guest_finds_the_flags_added_to_a_named_model(host, model):
    async with host.running(accelerator="tcg") as parts:
        _, found = await boot_and_compare(parts, model)
        assert "avx" in found["flags"].split()


@pytest.mark.parametrize(
    ("board", "gib"),
    [
        ("i440fx-uefi", 990),
        ("i440fx-uefi", 1000),
        ("q35-bios", 1000),
        ("q35-uefi", 985),
        ("q35-uefi", 1200),
    ],
)
async def test_a_guest_of_terabytes_finds_its_memory_and_devices(host, board, gib):
    async with host.running(accelerator="tcg") as parts:
        parts.admission.capacity.memory_limit_bytes = MAX_MEMORY_BYTES
        # To manage all of it, Linux would write to a 64th.
        size = {"memory_bytes": gib * GIB, "append": f"{APPEND} mem=1G"}
        await boot_and_compare(parts, "x86-64-v2", **BOARDS[board], **size)
        assert await shell(parts, "head -c 512 /dev/vda | wc -c") == "512"
