"""Under the KVM of the guest kernel, Linux uses the default CPU's features and migrates with them.

Its name keeps it out of ``make test-lab``, since the VM runs in an emulated KVM: ``make test-release``.
"""

import pytest
import trio

from guest.build import APPEND, build
from novacron.orchestration.frame.requests import CreateVm
from novacron.security import Principal, Role
from novacron.vm.qemu.cpu_flags import PARAVIRTUAL
from novacron.vm.qemu.features import query_guest_cpu
from tests.orchestration.conftest import hosts as hosts
from tests.orchestration.migration.test_migrations import move
from tests.orchestration.qemu_host import MIB, answering, bring, shell, until
from tests.vm_names import vm_named

FLAGS = {"erms", "smep", "rdtscp"}
"""What ``tests/lab/machine/command.py`` gives this kernel beyond a Westmere."""
OF_KVM = ("PV spinlocks enabled", "pv remote TLB flush", "PV IPIs", "PV sched yield")
OF_HYPERV = ("hypercall for remote TLB flush", "LAPIC Timer Frequency", "Using IPI hypercalls")
BUSY = """
for n in 1 2; do (for i in 1 2 3; do cat /proc/self/maps >/dev/null; done) & done; wait
echo $(cat /proc/sys/kernel/random/boot_id) $(awk '/CAL:/ {print $2 + $3}' /proc/interrupts)
"""
"""Prints the boot's id, and how many calls the vCPUs have sent each other by interrupt."""


async def booted(parts, **settings):
    files = await trio.to_thread.run_sync(build, print)
    for name, path in zip(("kernel", "initrd"), files, strict=True):
        await bring(parts, name, path)
    boot = {"kernel": "kernel", "initrd": "initrd", "append": APPEND}
    request = CreateVm(name="web", cpus=2, memory_bytes=192 * MIB, **boot, **settings)
    operator = Principal("token", "ann", Role.OPERATOR)
    started = await parts.vm_creation.create(request, "test", operator, here=True)
    task = await parts.tasks.wait_ended(started["task"]["id"])
    assert task.state == "done", task.error
    await answering(parts)
    return vm_named(parts.inventory, "web")


@pytest.mark.parametrize(
    ("settings", "messages", "features"),
    [
        ({}, OF_KVM, {*FLAGS, *PARAVIRTUAL}),
        # Linux prefers KVM's own interface to Hyper-V's, unless that is hidden.
        ({"cpu_model": "auto,kvm=off", "hyperv": "on"}, OF_HYPERV, FLAGS),
    ],
    ids=["kvm", "hyperv"],
)
async def test_linux_uses_the_features_and_migrates_with_them(hosts, settings, messages, features):
    await trio.run_process(["modprobe", "kvm-amd"])
    async with hosts[0].running(accelerator="kvm") as a, hosts[1].running(accelerator="kvm") as b:
        await b.hypervisor.probe_host()
        vm = await booted(a, **settings)
        log = await shell(a, "dmesg | grep -iE 'kvm|hyper-v|hpet'; grep -m1 ^flags /proc/cpuinfo")
        print(vm.cpu_model, vm.cpu_flags, log, sep="\n")
        assert [one for one in messages if one not in log] == []
        assert set(log.split()) >= FLAGS
        assert "hpet0" not in log
        boot_id, calls = (await shell(a, BUSY)).split()
        for source, name, destination in (a, "b", b), (b, "a", a):
            await move(source, name)
            await until(lambda: not (a.tasks.list("active") or b.tasks.list("active")), "the end")
            cpu = await query_guest_cpu(destination.power.guest_of(vm), vm.cpu_model)
            assert cpu.features >= features
            await answering(destination)
            before, (same_id, calls) = calls, (await shell(destination, BUSY)).split()
            print(f"on {name}: {calls} calls")
            assert (same_id, int(calls) > int(before)) == (boot_id, True)
