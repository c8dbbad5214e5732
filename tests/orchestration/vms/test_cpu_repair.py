"""A stored CPU model is repaired when its guest boots, and never under a running guest."""

from novacron.orchestration.frame.requests import RestartVm
from novacron.orchestration.host import cold_starts
from novacron.orchestration.migration.requests import MigrateVm
from novacron.placement.processors import BASE, LEVELS, MITIGATIONS, repair_model
from novacron.vm.qemu.features import query_guest_cpu
from novacron.vm.qemu.installation import Qemu
from novacron.vm.spec import Snapshot, Vm
from tests.orchestration.qemu_host import create, do, ended, restore, take
from tests.vm.qemu.test_command_line import ask_qemu
from tests.vm_names import id_of, vm_named

RELEASED_V3 = ",+".join((BASE, *LEVELS[1]))
QEMU = Qemu("qemu", (7, 2), "7.2", "pc-i440fx-7.2", ("pc-i440fx-7.2",))


async def highest_leaf(parts):
    guest = parts.power.guest_of(vm_named(parts.inventory, "web"))
    path = (await guest.execute("query-cpus-fast"))[0]["qom-path"]
    return await guest.execute("qom-get", {"path": path, "property": "level"})


async def test_the_repair_waits_for_a_cold_start_and_the_view_says_so(hosts, monkeypatch):
    async def state(parts):
        warning = (await parts.vms.view(id_of(parts, "web")))["cpu_warning"]
        return await highest_leaf(parts), "is repaired when" in warning

    async with hosts[0].running(accelerator="tcg") as a, hosts[1].running(accelerator="tcg") as b:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(cold_starts, "repair_model", str)
            await create(a, "web", cpu_model=RELEASED_V3)
        await take(a, "earlier")
        assert await state(a) == (11, True)
        await do(a, a.migration.migrate, MigrateVm(vm="web", to="b"))
        assert await state(b) == (11, True)

        await ended(b, await b.commands.restart(RestartVm(vm="web", force=True), "test"))
        assert await state(b) == (13, False)
        # The text alone tells a node of an earlier release how to build this CPU.
        assert vm_named(b.inventory, "web").cpu_model == f"{RELEASED_V3},xsaveopt=on"
        await do(b, b.migration.migrate, MigrateVm(vm="web", to="a"))
        assert await state(a) == (13, False)

        await restore(a, "earlier")
        assert await state(a) == (11, True)


async def test_the_view_names_flags_whose_prerequisite_is_turned_off(host):
    async with host.running(accelerator="tcg") as parts:
        vm = await create(parts, "web", cpu_model="Westmere,+avx2,+movbe,-avx")
        cpu = await query_guest_cpu(parts.power.guest_of(vm), vm.cpu_model)
        assert "avx" not in cpu.features
        assert "without avx2:" in (await parts.vms.view(id_of(parts, "web")))["cpu_warning"]


def stored(model, **more):
    return Vm(name="web", memory_bytes=1, machine_type=QEMU.machine_type, cpu_model=model, **more)


def test_saved_memory_without_hardware_of_its_own_keeps_its_model():
    vm = stored(RELEASED_V3, snapshots=(Snapshot(name="old", disks={}, memory="file"),))
    repaired = cold_starts.for_cold_start(vm, QEMU)
    assert repaired.snapshots[0].hardware.cpu_model == RELEASED_V3 != repaired.cpu_model
    assert cold_starts.for_cold_start(repaired, QEMU) is repaired


def test_a_model_that_would_outgrow_a_request_stays():
    vm = stored("Westmere,+xsave,model-id=".ljust(200, "x"))
    assert cold_starts.for_cold_start(vm, QEMU) is vm


def test_qemu_reads_a_shortened_model_like_the_long_one():
    long = ",+".join((BASE, *LEVELS[0], *MITIGATIONS))
    query = {"type": "static", "model": {"name": BASE}}
    short, expected = (
        ask_qemu(["-cpu", model], "query-cpu-model-expansion", **query)
        for model in (repair_model(long), f"{long},xsaveopt=on")
    )
    assert short == expected
    assert short["model"]["props"]["virt-ssbd"]
