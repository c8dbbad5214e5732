"""Under the KVM of the guest kernel, Linux uses the default CPU's features and migrates with them.

Its name keeps it out of ``make test-lab``, since the VM runs in an emulated KVM: ``make test-guest``.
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

MESSAGES = ("PV spinlocks enabled", "pv remote TLB flush", "PV IPIs", "PV sched yield")
BUSY = """
for n in 1 2; do (for i in 1 2 3; do cat /proc/self/maps >/dev/null; done) & done; wait
echo $(cat /proc/sys/kernel/random/boot_id) $(awk '/^CAL|^ *CAL/ {print $2 + $3}' /proc/interrupts)
"""
"""Prints the boot's id, and how many calls the vCPUs have sent each other by interrupt."""


@pytest.mark.timeout(1800)
async def test_linux_uses_the_paravirtual_features_and_migrates_with_them(hosts):
    await trio.run_process(["modprobe", "kvm-amd"])
    async with hosts[0].running(accelerator="kvm") as a, hosts[1].running(accelerator="kvm") as b:
        await b.hypervisor.probe_host()
        for name, path in zip(
            ("kernel", "initrd"), await trio.to_thread.run_sync(build, print), strict=True
        ):
            await bring(a, name, path)
        boot = {"kernel": "kernel", "initrd": "initrd", "append": APPEND}
        request = CreateVm(name="web", cpus=2, memory_bytes=192 * MIB, **boot)
        operator = Principal("token", "ann", Role.OPERATOR)
        started = await a.vm_creation.create(request, "test", operator, here=True)
        task = await a.tasks.wait_ended(started["task"]["id"])
        assert task.state == "done", task.error
        vm = vm_named(a.inventory, "web")
        assert {"erms", "smep", "rdtscp"} <= set(vm.cpu_flags.split(","))
        await answering(a)
        log = await shell(a, "dmesg | grep -i -e kvm -e hpet; grep -m1 ^flags /proc/cpuinfo")
        print(vm.cpu_model, vm.cpu_flags, log, sep="\n")
        assert [one for one in MESSAGES if one not in log] == []
        assert {"erms", "smep", "rdtscp"} <= set(log.split())
        assert "hpet0" not in log
        boot_id, calls = (await shell(a, BUSY)).split()
        for source, name, destination in (a, "b", b), (b, "a", a):
            await move(source, name)
            await until(lambda: not (a.tasks.list("active") or b.tasks.list("active")), "the end")
            cpu = await query_guest_cpu(destination.power.guest_of(vm), vm.cpu_model)
            assert cpu.features >= {*PARAVIRTUAL, *vm.cpu_flags.split(",")}
            await answering(destination)
            before, (same_id, calls) = calls, (await shell(destination, BUSY)).split()
            assert (same_id, int(calls) > int(before)) == (boot_id, True)
