"""The CPU model and machine type of a VM on one node: chosen, edited, and kept."""

import pytest

from novacron.orchestration.frame.requests import EditVm, OfVm, RestartVm, StopVm
from novacron.orchestration.nodes.status import HostStatus, read_host
from novacron.orchestration.scheduler.baseline import (
    common_type,
    possible_features,
    shared_features,
)
from novacron.orchestration.storage.requests import CloneVm
from novacron.placement.processors import AUTO, BASE, LEVELS, expand_model, features
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.qemu.features import query_guest_cpu
from novacron.vm.qemu.installation import Qemu
from tests.orchestration.qemu_host import create, ended, restore, take
from tests.orchestration.scheduler.test_scheduler import made
from tests.vm.qemu.stand_ins import kvm_qemu, newest_types, older_qemu, stand_in
from tests.vm_names import vm_named

V4, V3 = map(set, LEVELS)


async def test_a_single_node_gives_the_best_cpu_that_kvm_offers(host):
    offered = V3 | {"pcid", "spec-ctrl", "md-clear"}
    qemu = kvm_qemu(host.root, offered | {"vmx-ept", "aes"})
    async with host.running(accelerator="kvm", qemu=qemu) as parts:
        await made(parts, "web", start=False)
        assert features(vm_named(parts.inventory, "web").cpu_model) == offered
        told = read_host((await parts.own_host.status()).to_wire())
        assert set(told.kvm_features) == offered | {"aes"}


async def test_without_an_answer_of_kvm_the_kernels_flags_decide(host, caplog):
    qemu = stand_in(host.root, "*-accel*) echo no KVM; exit 1 ;;")
    async with host.running(accelerator="kvm", qemu=qemu) as parts:
        await made(parts, "web", start=False)
        flags = set((await parts.own_host.status()).cpu_features)
        level = next(one for one in (V4, V3, set()) if one <= flags)
        assert features(vm_named(parts.inventory, "web").cpu_model) == level
        assert "no KVM" in parts.hypervisor.cpu.problem
        assert "no KVM" in caplog.text


def test_nodes_that_tell_less_get_the_careful_guess():
    qemu = Qemu("qemu", (7, 2), "7.2", "pc-i440fx-7.2", ("pc-i440fx-7.2", "pc-i440fx-6.2"))
    earlier = HostStatus("a", "a", "0.2.0", accelerator="kvm", cpu_features=[*V4, "ssbd"])
    current = earlier._replace(kvm_features=[*V3, "ssbd"], machine_types=qemu.machine_types)
    without_qemu = HostStatus("c", "c", "0.2.0", has_qemu=False)
    assert features(expand_model(AUTO, [shared_features([current, without_qemu])])) == V3 | {"ssbd"}
    assert features(expand_model(AUTO, [shared_features([current, earlier])])) == V3
    assert expand_model(AUTO, [shared_features([without_qemu])]) == BASE
    assert common_type(qemu, [current, without_qemu]) == "pc-i440fx-7.2"
    assert common_type(qemu, [earlier]) == common_type(qemu, [None]) == "pc-i440fx-6.2"
    # Not knowing is no reason to keep a VM away; knowing is.
    assert {"spec-ctrl", "avx512f"} <= possible_features(earlier)
    assert not {"spec-ctrl", "avx512f"} & possible_features(current)


async def test_an_edited_model_applies_at_the_next_start_and_not_to_saved_memory(host):
    async with host.running(accelerator="tcg") as parts:
        machine = await create(parts, "web")

        async def has_movbe():
            model = (await parts.hypervisor.hardware(machine)).cpu_model
            return (
                "movbe"
                in (await query_guest_cpu(parts.power.state(machine.id).guest, model)).features
            )

        shown = await parts.scheduler.edit(EditVm(vm="web", cpu_model="X86-64-V2,+MOVBE"))
        assert (shown["cpu_model"], shown["restart_needed"]) == ("Westmere,+movbe", True)
        await take(parts, "before")
        assert not await has_movbe()
        await ended(parts, await parts.commands.restart(RestartVm(vm="web", force=True), "test"))
        assert await has_movbe()
        await restore(parts, "before")
        assert not await has_movbe()


@pytest.mark.parametrize("model", ["Haswel", "Haswell,+nothing", "x86-64-v4", "host"])
async def test_a_model_that_cannot_run_here_changes_nothing(host, model):
    async with host.running(accelerator="tcg") as parts:
        machine = await create(parts, "web", start=False)
        with pytest.raises(VmInvalidError):
            await parts.scheduler.edit(EditVm(vm="web", cpu_model=model))
        with pytest.raises(VmInvalidError):
            await made(parts, "db", cpu_model=model)
        assert list(parts.inventory.vms.values()) == [machine]


async def test_a_type_that_qemu_lacks_changes_at_a_boot_and_never_under_saved_memory(host):
    new, old = newest_types()
    async with host.running(accelerator="tcg") as parts:
        await create(parts, "web")
        await take(parts, "warm")
        await take(parts, "cold", memory=False)
        await ended(parts, await parts.commands.stop(StopVm(vm="web", force=True), "test"))
    async with host.running(accelerator="tcg", qemu=older_qemu(host.root)) as parts:
        await ended(parts, await parts.commands.start(OfVm(vm="web"), "test"))
        machine = vm_named(parts.inventory, "web")
        assert (machine.machine_type, machine.snapshots[0].hardware.machine_type) == (old, new)
        guest = parts.power.state(machine.id).guest
        with pytest.raises(VmUnavailableError, match=new):
            await restore(parts, "warm")
        assert parts.power.state(machine.id).guest is guest
        await restore(parts, "cold")
        wanted = CloneVm(vm="web", name="copy", snapshot="warm", start=True)
        await ended(parts, await parts.clones.clone(wanted, "test"))
        assert [one.machine_type for one in parts.power.running()] == [old, old]
