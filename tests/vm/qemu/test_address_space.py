"""Guests of about a terabyte: the address width, and what keeps it through a migration."""

import pytest

from novacron.orchestration.frame.requests import EditVm
from novacron.units import GIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.qemu.address_space import MAX_MEMORY_BYTES, bits_at_boot, check_bootable
from novacron.vm.versions import required_version
from tests.orchestration.conftest import host as host
from tests.orchestration.qemu_host import create
from tests.vm.devices.lines import line
from tests.vm.qemu.test_command_line import ask_qemu, machine, values


def booted(gib, **more):
    vm = machine(memory_bytes=gib * GIB, **more)
    return vm.model_copy(update={"address_bits": bits_at_boot(vm, vm.memory_bytes)})


def cpu_of(vm):
    [cpu] = values(line(vm), "cpu")
    return cpu


@pytest.mark.parametrize("model", ["Westmere", "EPYC"])
@pytest.mark.parametrize("gib", [978, 979, 991, 1009])
def test_qemu_can_address_every_size_on_q35(model, gib):
    cpu = cpu_of(booted(gib, chipset="q35", cpu_model=model))
    assert ("phys-bits" in cpu) is (gib > 978)
    memory = ["-m", f"{gib}G", "-object", f"memory-backend-memfd,id=ram,size={gib}G"]
    arguments = ["-machine", "q35,memory-backend=ram", "-cpu", cpu, *memory]
    assert ask_qemu(arguments, "query-memory-size-summary")["base-memory"] == gib * GIB


@pytest.mark.parametrize(
    ("gib", "hardware", "earlier", "now"),
    [
        (991, {"firmware": "uefi"}, "", ""),
        (992, {"firmware": "uefi"}, "", ",pdpe1gb=on,phys-bits=42"),
        (1200, {"firmware": "uefi"}, ",phys-bits=42", ",pdpe1gb=on,phys-bits=42"),
        (985, {"chipset": "q35"}, "", ",phys-bits=42"),
        (1009, {}, "", ""),
        (1200, {"chipset": "q35"}, ",phys-bits=42", ",phys-bits=42"),
        (1200, {"cpu_model": "EPYC,phys-bits=46"}, ",phys-bits=42", ",phys-bits=46"),
    ],
)
def test_only_a_boot_changes_the_cpu_and_earlier_releases_get_no_changed_guest(
    gib, hardware, earlier, now
):
    resumed, vm = machine(memory_bytes=gib * GIB, **hardware), booted(gib, **hardware)
    assert (cpu_of(resumed), cpu_of(vm)) == (vm.cpu_model + earlier, vm.cpu_model + now)
    assert (required_version(vm) >= 8) is (now != earlier)


async def test_the_width_of_a_boot_is_recorded_and_saved_memory_keeps_its_own(host):
    async def width(vm, start):
        guest = await start
        path = (await guest.execute("query-cpus-fast"))[0]["qom-path"]
        bits = await guest.execute("qom-get", {"path": path, "property": "phys-bits"})
        recorded = await parts.hypervisor.hardware(vm)
        await parts.power.stop(vm, force=True, timeout_seconds=0)
        return bits, recorded

    async with host.running(accelerator="tcg") as parts:
        parts.admission.capacity.memory_limit_bytes = MAX_MEMORY_BYTES
        vm = await create(parts, "web", chipset="q35", memory_bytes=985 * GIB, start=False)
        bits, recorded = await width(vm, parts.power.start(vm, paused=True))
        assert bits == 42
        assert (await width(vm, parts.power.start(vm.with_hardware(recorded), incoming=True)))[
            0
        ] == 42
        assert (await width(vm, parts.power.start(vm, incoming=True)))[0] == 40
        # An offline migration opens the disks in a QEMU with the VM's memory size.
        assert (await width(vm, parts.power.open_disks(vm, incoming=True)))[0] == 42


async def test_a_guest_that_could_not_address_its_memory_is_refused(host):
    async with host.running(accelerator="tcg") as parts:
        parts.admission.capacity.memory_limit_bytes = 2 * MAX_MEMORY_BYTES
        with pytest.raises(VmInvalidError, match="cannot have"):
            await create(parts, "web", memory_bytes=MAX_MEMORY_BYTES + GIB)
        await create(parts, "web", firmware="uefi", memory_bytes=1200 * GIB, start=False)
        with pytest.raises(VmInvalidError, match="cannot have"):
            await parts.vms.edit(EditVm(vm="web", cpu_model="Westmere,-pdpe1gb"))


@pytest.mark.parametrize(("chipset", "largest_gib"), [("i440fx", 991), ("q35", 978)])
def test_uefi_without_large_pages_is_refused_from_the_size_that_needs_them(chipset, largest_gib):
    hardware = {"chipset": chipset, "firmware": "uefi", "cpu_model": "EPYC,-pdpe1gb"}
    check_bootable(booted(largest_gib, **hardware))
    with pytest.raises(VmInvalidError, match="1 GiB pages"):
        check_bootable(booted(largest_gib + 1, **hardware))
