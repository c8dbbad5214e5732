"""The command line is made from the description alone."""

import json
import re
import subprocess

import pytest

from novacron.vm.qemu.allowances import QEMU_BYTES
from novacron.vm.qemu.command_line import memory_bytes
from novacron.vm.qemu.installation import PROGRAM
from novacron.vm.spec import Disk, Nic, Publish, Vm
from tests.vm.devices.lines import line

GIB = 1024**3


def machine(**more):
    return Vm(
        **{
            "id": "6f1c7a52-0f0e-4c5e-9f4e-0d1f3f0c2b11",
            "name": "web",
            "memory_bytes": GIB,
            "machine_type": "pc-i440fx-7.2",
            "cpu_model": "Westmere",
            **more,
        }
    )


def values(found, option):
    return [found[index + 1] for index, word in enumerate(found) if word == f"-{option}"]


def test_two_starts_give_the_same_line():
    disk = Disk(name="root", file="machines/x/root.qcow2", size_bytes=GIB, slot=10)
    one = machine(disks=(disk,), nics=(Nic(mac="52:54:00:00:00:01"),))
    again = Vm.model_validate_json(one.model_dump_json())
    assert line(one) == line(again)


def test_every_device_has_a_place_of_its_own():
    disks = tuple(
        Disk(name=f"d{slot}", file=f"{slot}", size_bytes=GIB, slot=slot) for slot in range(10, 29)
    )
    found = line(machine(disks=disks, nics=(Nic(mac="m"),), display="vnc"))
    places = [
        json.loads(text)["addr"] if text.startswith("{") else text.split("addr=")[1].split(",")[0]
        for text in values(found, "device")
        if "addr" in text
    ]
    assert len(places) == len(set(places)) == 19 + 6


@pytest.mark.parametrize(
    ("accelerator", "version", "odd"),
    [("tcg", (7, 2), True), ("tcg", (9, 0), False), ("kvm", (7, 2), False)],
)
def test_emulated_memory_has_an_odd_size_where_qemu_would_lose_writes(accelerator, version, odd):
    size = memory_bytes(machine(memory_bytes=512 * 1024**2), accelerator, version)
    assert (size % (256 * 1024) != 0) is odd
    assert 0 <= size - 512 * 1024**2 <= 8192


def test_ports_are_published_where_they_were_asked_for():
    port = Publish(host_port=8080, guest_port=80)
    name = Publish(protocol="udp", host_address="10.0.0.5", host_port=53, guest_port=5353)
    found = line(machine(nics=(Nic(mac="m", publish=(port, name)),)))
    assert values(found, "netdev") == [
        "user,id=net0,hostfwd=tcp:127.0.0.1:8080-:80,hostfwd=udp:10.0.0.5:53-:5353"
    ]


def test_a_name_cannot_add_options():
    with pytest.raises(ValueError, match="name"):
        from novacron.orchestration.frame.requests import CreateVm

        CreateVm(name="web,process=/bin/sh", image="x")


def test_a_kernels_line_is_one_argument_whatever_it_says():
    found = line(machine(kernel="k", initrd="i", append='a="b c" -device x'), accelerator="kvm")
    assert values(found, "append") == ['a="b c" -device x']


def test_an_emulated_kernel_does_not_count_a_late_timer():
    assert values(line(machine(kernel="k", append="quiet")), "append") == ["quiet no_timer_check"]
    assert values(line(machine(kernel="k")), "append") == ["no_timer_check"]


def ask_qemu(arguments, command, **parameters):
    """The answer of a real QEMU whose guest never runs."""
    query = {"execute": command, "arguments": parameters, "id": 1}
    requests = [{"execute": "qmp_capabilities"}, query, {"execute": "quit"}]
    done = subprocess.run(
        [PROGRAM, "-S", "-nodefaults", "-display", "none", "-qmp", "stdio", *arguments],
        input="\n".join(map(json.dumps, requests)),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return next(one for one in map(json.loads, done.stdout.splitlines()) if "id" in one)["return"]


@pytest.mark.parametrize("model", ["Westmere", "EPYC"])
@pytest.mark.parametrize("gib", [1009, 1010, 1024, 3072])
def test_qemu_can_address_a_guest_of_terabytes(model, gib):
    [cpu] = values(line(machine(memory_bytes=gib * GIB, cpu_model=model)), "cpu")
    # A VM that could always start keeps the CPU that its snapshots were taken with.
    assert ("phys-bits" in cpu) is (gib > 1009)
    memory = ["-m", f"{gib}G", "-object", f"memory-backend-memfd,id=ram,size={gib}G"]
    arguments = ["-machine", "pc,memory-backend=ram", "-cpu", cpu, *memory]
    assert ask_qemu(arguments, "query-memory-size-summary")["base-memory"] == gib * GIB


def test_qemu_6_2_gets_the_same_disks_without_json():
    disks = (
        Disk(name="root", file="a", size_bytes=GIB, slot=10),
        Disk(name="iso", file="b", size_bytes=GIB, slot=1, kind="cdrom"),
    )
    old, new = (
        values(line(machine(disks=disks), version=version), "device")
        for version in ((6, 2), (7, 0))
    )
    assert not any(text.startswith("{") for text in old)

    def seen_by_qemu(devices):
        words = ["-blockdev", "null-co,node-name=disk-root"]
        words += ["-blockdev", "null-co,node-name=disk-iso"]
        words += [word for text in devices[-2:] for word in ("-device", text)]
        return ask_qemu(words, "query-pci"), [one["qdev"] for one in ask_qemu(words, "query-block")]

    assert seen_by_qemu(old) == seen_by_qemu(new)


def test_emulation_keeps_less_translated_code_than_qemus_share_of_the_memory_limit():
    [accelerator] = values(line(machine()), "accel")
    command = [PROGRAM, "-accel", accelerator, "-S", "-nodefaults", "-display", "none"]
    answer = subprocess.check_output(
        [*command, "-monitor", "stdio"], input="info jit\nquit\n", text=True
    )
    [size] = re.findall(r"gen code size +\d+/(\d+)", answer)
    assert int(size) <= QEMU_BYTES // 2
