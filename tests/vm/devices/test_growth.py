"""The command line of a VM with maxima, before and after it has grown."""

import json

import pytest

from novacron.units import GIB, MIB
from novacron.vm.devices.registry import validate_devices
from novacron.vm.errors import VmCapacityError, VmInvalidError
from novacron.vm.qemu import address_space
from novacron.vm.spec import Vm
from novacron.vm.versions import required_version
from tests.vm.devices.lines import line

PLAIN = Vm(name="web", machine_type="pc-i440fx-7.2", cpus=2, memory_bytes=GIB)
GROWABLE = PLAIN.model_copy(update={"max_cpus": 8, "max_memory_bytes": 4 * GIB})


def value(vm, option):
    arguments = line(vm, accelerator="kvm")
    return arguments[arguments.index(option) + 1]


def test_only_room_to_grow_changes_the_command_line():
    assert (value(PLAIN, "-smp"), value(PLAIN, "-m")) == ("cpus=2", "size=1048576K")
    assert line(PLAIN.model_copy(update={"max_cpus": 2, "max_memory_bytes": GIB})) == line(PLAIN)
    assert value(GROWABLE, "-smp") == "cpus=2,maxcpus=8,sockets=1,cores=8,threads=1"
    assert value(GROWABLE, "-m") == "size=1048576K,slots=32,maxmem=4194304K"
    assert (required_version(PLAIN), required_version(GROWABLE)) == (1, 9)


def test_a_grown_vm_is_the_booted_one_with_further_devices():
    grown = GROWABLE.with_plugged(6, GIB).with_plugged(memory_bytes=2 * GIB)
    validate_devices(grown)
    booted, rebuilt = line(GROWABLE), line(grown)
    assert rebuilt[: len(booted)] == booted
    assert [json.loads(one)["id"] for one in rebuilt[len(booted) + 1 :: 2]] == [
        *(f"vcpu{index}" for index in range(2, 8)),
        *("dimm0.ram", "dimm0", "dimm1.ram", "dimm1"),
    ]
    assert line(grown.without_plugged()) == line(
        PLAIN.model_copy(update={"cpus": 8, "memory_bytes": 4 * GIB})
    )


@pytest.mark.parametrize(
    "damage", [{"plugged_cpus": 2}, {"plugged_cpus": -1}, {"dimms": (GIB,)}, {"dimms": (-MIB,)}]
)
def test_plugged_parts_must_fit_the_size(damage):
    with pytest.raises(VmInvalidError, match="hot-plugged"):
        validate_devices(GROWABLE.model_copy(update=damage))


def test_the_address_width_follows_the_maximum_and_stays_as_the_vm_grows():
    assert address_space.bits_at_boot(GROWABLE, GIB) == 0
    large = GROWABLE.model_copy(update={"max_memory_bytes": 2048 * GIB})
    large = large.model_copy(update={"address_bits": address_space.bits_at_boot(large, GIB)})
    assert value(large, "-cpu") == "Westmere,phys-bits=42"
    assert value(large.with_plugged(memory_bytes=2047 * GIB), "-cpu") == value(large, "-cpu")
    cpuinfo = "address sizes\t: 39 bits physical, 48 bits virtual\n"
    address_space.check_host(GROWABLE, cpuinfo)
    with pytest.raises(VmCapacityError, match="42 physical address bits"):
        address_space.check_host(large, cpuinfo)
    with pytest.raises(VmInvalidError, match="--max-memory"):
        address_space.check_bootable(PLAIN.model_copy(update={"max_memory_bytes": 8193 * GIB}))
