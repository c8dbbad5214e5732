"""A guest finds the hardware that `vm show` lists. ``every_hardware.py`` has the dearer cases."""

import pytest

from novacron.placement.processors import expand_model
from tests.guest.hardware_report import SCRIPT, assert_guest_matches, parse
from tests.orchestration.conftest import host as host
from tests.orchestration.qemu_host import boot, shell
from tests.vm_names import id_of

pytestmark = pytest.mark.slow


async def boot_and_compare(parts, model, **hardware):
    """Return the view of a new VM and what its guest has found, once the two agree."""
    await boot(parts, cpu_model=expand_model(model, [set()]), **hardware)
    shown, output = await parts.vms.view(id_of(parts, "web")), await shell(parts, SCRIPT)
    assert_guest_matches(shown, output)
    return shown, parse(output)


async def test_a_guest_of_level_3_has_avx_with_uefi_on_q35(host):
    async with host.running(accelerator="tcg") as parts:
        hardware = {"chipset": "q35", "firmware": "uefi", "cpus": 2}
        shown, found = await boot_and_compare(parts, "x86-64-v3", **hardware)
        assert {"xsave", "avx", "avx2", "fma"} <= set(found["flags"].split())
        assert shown["cpu_warning"] == ""


async def test_the_view_names_what_emulation_cannot_give_a_guest(host):
    async with host.running(accelerator="tcg") as parts:
        shown, found = await boot_and_compare(parts, "x86-64-v2,+avx512f", hyperv="on")
        assert "without avx512f:" in shown["cpu_warning"]
        assert "Hyper-V" in shown["cpu_warning"]
        assert "avx" in found["flags"].split()
