"""Migrations between hosts with different CPUs and QEMUs."""

import pytest

from novacron.orchestration.frame.requests import CreateVm, OfVm, StopVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu import address_space
from tests.orchestration.migration.test_migrations import move, runs
from tests.orchestration.qemu_host import MIB, create, ended, failure, until
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.vm.qemu.stand_ins import REAL, newest_types, older_qemu, stand_in
from tests.vm_names import vm_named


def with_cpu(host, flag, probe=""):
    """A QEMU whose model ``max`` differs by *flag*, as ``host`` does on other hardware."""
    return stand_in(host.root, f'{probe}\n*"-cpu max"*) exec {REAL} "$@" -cpu max,{flag} ;;')


async def test_a_new_vm_gets_a_type_with_which_it_migrates_live(hosts):
    async with hosts[0].running() as a, hosts[1].running(qemu=older_qemu(hosts[1].root)) as b:
        await b.hypervisor.capabilities()
        wanted = CreateVm(name="web", memory_bytes=64 * MIB, disk_bytes=MIB)
        task = (await a.vm_creation.create(wanted, "ann", ANN, here=True))["task"]
        await a.tasks.wait_ended(task["id"])
        assert vm_named(a.inventory, "web").machine_type == newest_types()[1]
        await move(a, "b")
        assert await runs(b)


async def test_a_newer_type_is_refused_live_and_changes_offline(hosts):
    new, old = newest_types()
    async with hosts[0].running() as a, hosts[1].running(qemu=older_qemu(hosts[1].root)) as b:
        await create(a, "web")
        with pytest.raises(VmUnavailableError, match=new):
            await move(a, "b")
        await ended(a, await a.commands.stop(StopVm(vm="web", force=True), "test"))
        await move(a, "b", offline=True)
        await until(lambda: not b.tasks.list("active"), "the arrival")
        await ended(b, await b.commands.start(OfVm(vm="web"), "test"))
        assert vm_named(b.inventory, "web").machine_type == old
        assert await runs(b)


@pytest.mark.parametrize(
    ("flag", "named"), [("-movbe", "movbe"), ("vendor=GenuineIntel", "GenuineIntel")]
)
async def test_another_cpu_is_named_before_anything_is_sent(hosts, flag, named):
    async with (
        hosts[0].running(accelerator="tcg") as a,
        hosts[1].running(accelerator="tcg", qemu=with_cpu(hosts[1], flag)) as b,
    ):
        await create(a, "web", cpu_model="max", cpus=2)
        with pytest.raises(VmUnavailableError, match=named):
            await move(a, "b")
        assert not b.tasks.list()
        assert await runs(a)


async def test_a_failed_probe_is_reported_and_the_receiving_qemu_is_checked(hosts):
    qemu = with_cpu(hosts[1], "-movbe", probe="*fd=4*) echo no KVM; exit 1 ;;")
    async with (
        hosts[0].running(accelerator="tcg") as a,
        hosts[1].running(accelerator="tcg", qemu=qemu),
    ):
        await create(a, "web", cpu_model="max")
        wanted = MigrateVm(vm="web", to="b")
        assert "no KVM" in str(await a.migration.dry_run(wanted, patient=False))
        assert "movbe" in str(await failure(a, await a.migration.migrate(wanted, "test")))
        assert await runs(a)


async def test_the_offer_of_an_earlier_release_is_checked_by_its_filtered_features(hosts):
    changes = {}
    async with hosts[0].running(accelerator="tcg") as a, hosts[1].running(accelerator="tcg") as b:
        serve = hosts[1].peers.methods["vm.offer"]

        async def earlier(node, body):
            del body["cpu"]
            return await serve(node, body | changes)

        hosts[1].peers.register_handler("vm.offer", earlier)
        await create(a, "web", cpu_model="Skylake-Client")
        # Emulation lacks some of what this model has. As if it ran on a host that has it all:
        changes["lacking"] = []
        with pytest.raises(VmUnavailableError, match="CPUID 0x"):
            await move(a, "b")
        changes.clear()
        await move(a, "b")
        assert await runs(b)


async def test_a_large_uefi_guest_migrates_with_its_address_bits_and_pages(hosts, monkeypatch):
    async with hosts[0].running(accelerator="tcg") as a, hosts[1].running(accelerator="tcg") as b:
        with monkeypatch.context() as as_if_large:
            as_if_large.setattr(address_space, "_LARGEST_UEFI_WITH_40_BITS", 0)
            vm = await create(a, "web", firmware="uefi")
        await move(a, "b")
        guest = b.power.guest_of(vm)
        path = (await guest.execute("query-cpus-fast"))[0]["qom-path"]
        for name, value in {"phys-bits": 41, "pdpe1gb": True}.items():
            assert await guest.execute("qom-get", {"path": path, "property": name}) == value
