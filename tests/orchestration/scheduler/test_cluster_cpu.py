"""The default CPU on hosts that differ. Each believes that it has KVM, and its QEMU emulates."""

from functools import partial

import pytest

from novacron.orchestration.availability.failover.forecast import Obstacles
from novacron.orchestration.checks.doctor.cpu import check_cpus
from novacron.orchestration.frame.requests import CreateVm, EditVm, OfVm, RestartVm, StopVm
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.nodes import own
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.scheduler.records import CPU_CAP, KEY
from novacron.orchestration.storage.requests import CloneVm
from novacron.placement.processors import LEVELS, level_of
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.qemu.command_line import cpu_option
from novacron.vm.qemu.features import query_guest_cpu
from novacron.vm.versions import SPEED_SPEC_VERSION, required_version
from tests.orchestration.availability.replication.test_mixed_releases import assume_peers
from tests.orchestration.migration.test_migrations import move, runs
from tests.orchestration.promises.test_availability import changed, checked, share_reports
from tests.orchestration.qemu_host import MIB, create, do, restore, take, until
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.orchestration.sharing import cluster_of
from tests.orchestration.sites.recovery import test_promotions as promotions
from tests.orchestration.sites.recovery.test_two_sites import TINY, done, vm_of
from tests.vm.qemu.stand_ins import emulating_kvm_qemu
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

LESSER = {"rdtscp", "smep"}
BETTER = {*LESSER, "erms", "movbe", "adx"}
"""The emulator has these, so a guest's QEMU shows whether it got them."""


def kvm(directory, features):
    directory.mkdir(exist_ok=True)
    return {"accelerator": "kvm", "qemu": emulating_kvm_qemu(directory, features)}


@pytest.fixture
def cluster(new_data_directory, tmp_path):
    """a and b are better than c."""
    settings = {name: kvm(tmp_path / name, LESSER if name == "c" else BETTER) for name in "abc"}
    return partial(cluster_of, new_data_directory=new_data_directory, tmp_path=tmp_path, **settings)


async def created(parts, name="web", **more):
    request = CreateVm(**{"name": name, "memory_bytes": 64 * MIB, "disk_bytes": MIB, **more})
    started = await parts.vm_creation.create(request, "test", ANN, here=True)
    task = await parts.tasks.wait_ended(started["task"]["id"])
    assert task.state == "done", task.error
    return vm_named(parts.inventory, name), task.result.get("warning", "")


async def created_before_c_joined(parts, **more):
    vm = await create(parts, "web", start=False, **more)
    await parts.inventory.update(vm.id, cpu_flags="adx,erms,rdtscp,smep", paravirtual=True)
    await do(parts, parts.commands.start, OfVm(vm="web"))
    return vm_named(parts.inventory, "web")


async def flags_in_qemu(parts):
    guest = parts.power.guest_of(vm_named(parts.inventory, "web"))
    return (await query_guest_cpu(guest, "Westmere")).features & BETTER - {"movbe"}


async def possible_hosts(parts):
    return {one["node"] for one in (await parts.scheduler.plan(OfVm(vm="web")))["candidates"]}


async def restored(parts, name):
    await restore(parts, name)
    await until(lambda: not parts.tasks.list("active"), "the clean-up")


async def probe(*members):
    for member in members:
        await member.parts.hypervisor.probe_host()
    await share_reports(*members)


async def doctor(parts):
    return await check_cpus(
        parts.node["orchestration"].host, await parts.node[Nodes].use(), parts.context.cluster
    )


async def test_a_stored_vm_keeps_its_cpu_until_it_is_renewed_and_restarted(host):
    async with host.running(**kvm(host.root, BETTER)) as parts:
        await create(parts, "web")
        await take(parts, "before")
        await do(parts, parts.commands.restart, RestartVm(vm="web", force=True))
        assert not await flags_in_qemu(parts)
        shown = await parts.scheduler.edit(EditVm(vm="web", cpu_model="auto"))
        assert (shown["cpu_model"], shown["paravirtual"]) == ("Westmere", True)
        assert (shown["restart_needed"], shown["cpu_warning"]) == (True, "")
        assert not await flags_in_qemu(parts)
        await do(parts, parts.commands.restart, RestartVm(vm="web", force=True))
        assert await flags_in_qemu(parts) == set(shown["cpu_flags"]) == BETTER - {"movbe"}

        echoed = await parts.scheduler.edit(EditVm(vm="web", cpu_model=shown["cpu_model"]))
        assert (echoed["cpu_flags"], echoed["restart_needed"]) == (shown["cpu_flags"], False)
        await do(parts, parts.clones.clone, CloneVm(vm="web", name="copy"))
        assert vm_named(parts.inventory, "copy").cpu_flags == "adx,erms,rdtscp,smep"
        await take(parts, "after")
        await restored(parts, "before")
        assert not await flags_in_qemu(parts)
        await restored(parts, "after")
        assert await flags_in_qemu(parts) == set(shown["cpu_flags"])
        named = await parts.scheduler.edit(EditVm(vm="web", cpu_model="x86-64-v2"))
        assert (named["cpu_flags"], named["paravirtual"]) == ([], True)


async def test_memory_that_has_seen_an_immunity_is_not_restored_where_that_is_missing(host):
    """The host claims it, and the QEMU for the guest then does not: as after new microcode."""
    async with host.running(**kvm(host.root, {*LESSER, "amd-no-ssb"})) as parts:
        await created(parts)
        await take(parts, "warm")
        with pytest.raises(VmUnavailableError, match="has seen the CPU flag amd-no-ssb"):
            await restore(parts, "warm")
    async with host.running(**kvm(host.root, LESSER)) as parts:
        with pytest.raises(VmUnavailableError, match="has seen the CPU flag amd-no-ssb"):
            await restore(parts, "warm")
        await do(parts, parts.commands.restart, RestartVm(vm="web", force=True))
        running = await parts.hypervisor.hardware(vm_named(parts.inventory, "web"))
        assert "amd-no-ssb" not in cpu_option(running, "kvm")


async def test_no_vm_gets_the_newer_cpu_beside_an_older_or_unknown_release(host, monkeypatch):
    new = PeerRelease("b", "b", SPEED_SPEC_VERSION, protects_vms=True)
    async with host.running(**kvm(host.root, {*BETTER, *LEVELS[1]})) as parts:
        assume_peers(monkeypatch, parts, new, new._replace(spec_version=SPEED_SPEC_VERSION - 1))
        old, warning = await created(parts, "old", start=False)
        assert (required_version(old) < SPEED_SPEC_VERSION, warning) == (True, "")
        assume_peers(monkeypatch, parts, new._replace(has_reported=False))
        unsure, warning = await created(parts, "unsure", start=False)
        assert (unsure.cpu_flags, unsure.paravirtual) == ("", False)
        assert "vm edit unsure --cpu-model auto" in warning
        assume_peers(monkeypatch, parts, new)
        web, _ = await created(parts, start=False)
        assert (web.cpu_model, level_of(web.cpu_model)) == (old.cpu_model, "x86-64-v3")
        assert (web.cpu_flags, web.paravirtual) == ("adx,erms,rdtscp,smep", True)


async def test_a_vm_can_get_the_cpu_of_an_older_release_before_a_downgrade(host):
    async with host.running(**kvm(host.root, BETTER)) as parts:
        await created(parts, start=False)
        older = {"cpu_model": "x86-64-v2,-kvm-pv-unhalt", "disk_cache": "cached", "nic_ring": 256}
        await parts.scheduler.edit(EditVm(vm="web", **older))
        assert required_version(vm_named(parts.inventory, "web")) < SPEED_SPEC_VERSION


async def test_a_cap_holds_on_every_node_until_it_is_lifted(cluster, monkeypatch):
    async with cluster("ab") as (a, b):
        await probe(a, b)
        here, there = a.parts.request_resolver.cpu, b.parts.request_resolver.cpu
        for cap, flags in (
            ("X86_64-v2", "rdtscp"),
            ("ivybridge", "erms,rdtscp,smep"),
            ("", "adx,erms,rdtscp,smep"),
        ):
            shown = await here.set_cap(cap)
            assert ",".join(shown["cpu_flags"]) == flags
            assert ("adx" in shown["nodes"][1]["unused_flags"]) is bool(cap)
            await b.parts.context.cluster.started.read(CPU_CAP, KEY)
            assert (await there.choose(None))[0].cpu_flags == flags
        for wrong in "host", "Pentium9":
            with pytest.raises(VmInvalidError, match="cannot cap"):
                await here.set_cap(wrong)
        monkeypatch.setattr(own, "SPEC_VERSION", SPEED_SPEC_VERSION - 1)
        await share_reports(a, b)
        with pytest.raises(VmUnavailableError, match="the release on b would ignore"):
            await here.set_cap("x86-64-v3")


async def test_a_lesser_host_gets_no_running_guest_and_the_doctor_says_so(cluster):
    async with cluster("abc") as (a, b, c):
        await probe(a, b, c)
        assert (await created(a.parts, "later"))[0].cpu_flags == "rdtscp,smep"
        web = await created_before_c_joined(a.parts)
        await c.is_indexed(web, lambda record: record.spec["wanted"] == "running")
        lack = "the CPU flags adx, erms"
        for member in a, c:
            found = await doctor(member.parts)
            assert found.summary == f"web cannot migrate live to c: the destination lacks {lack}"
        with pytest.raises(VmUnavailableError, match="adx, erms"):
            await move(a.parts, "c")
        await move(a.parts, "b")
        assert await flags_in_qemu(b.parts) == BETTER - {"movbe"}

        await do(b.parts, b.parts.commands.stop, StopVm(vm="web", force=True))
        await b.parts.inventory.update(web.id, wanted="running")
        offline = MigrateVm(vm="web", to="c", offline=True)
        assert f"boots without {lack}" in str(
            await b.parts.migration.dry_run(offline, patient=False)
        )


async def test_a_vm_that_fails_over_to_a_lesser_host_boots_with_fewer_flags_and_says_so(cluster):
    async with cluster("ac", failover=True) as (a, c):
        await probe(a, c)
        web = await created_before_c_joined(a.parts, pool="team")
        await c.is_indexed(web, lambda record: record.spec["wanted"] == "running")
        lack = "the CPU flags adx, erms"
        protected = web.model_copy(update={"on_node_loss": "restart"})
        promise = (await checked(a, web, changed(protected)))["failover"]
        assert promise.why == ""
        assert promise.facts.endswith(f"although there it boots without {lack}")
        forecast = a.failover.forecast
        survivors = await forecast.query_survivors(await a.parts.neighbours.query_all(), ["a"])
        able = [one._replace(obstacles=Obstacles()) for one in survivors if one.status.id == "c"]
        outcome = (await forecast.place_vms(a.parts.vms.list(), able))[web.id]
        assert (outcome.node, outcome.drawback) == ("c", f"it boots without {lack}")

        await a.stop()
        await c.recover("web", node_is_off=True)
        await until(lambda: c.parts.power.running(), "the start")
        assert await flags_in_qemu(c.parts) == LESSER
        shown = await c.parts.vms.view(web.id)
        assert f"booted on a host without {lack}" in shown["cpu_warning"]
        assert shown["cpu_flags"] == web.cpu_flags.split(",")
        assert (await doctor(c.parts)).code == "cpu.fewer_flags"


async def test_a_guest_with_fewer_flags_keeps_those_until_it_boots_on_a_better_host(cluster):
    async with cluster("ac") as (a, c):
        await created_before_c_joined(c.parts)
        await move(c.parts, "a")
        assert await runs(a.parts)
        assert await flags_in_qemu(a.parts) == LESSER
        await until(lambda: not a.parts.tasks.list("active"), "the arrival")
        await probe(a, c)
        assert await possible_hosts(a.parts) == {"a", "c"}
        await do(a.parts, a.parts.commands.restart, RestartVm(vm="web", force=True))
        assert await flags_in_qemu(a.parts) == BETTER - {"movbe"}
        assert await possible_hosts(a.parts) == {"a"}


async def test_a_guest_with_fewer_flags_grows_without_a_restart(host):
    async with host.running(**kvm(host.root, LESSER)) as parts:
        await created_before_c_joined(parts, max_cpus=4)
        assert not (await parts.vms.edit(EditVm(vm="web", cpus=2)))["restart_needed"]
        assert (await parts.vms.edit(EditVm(vm="web", cpus=1)))["restart_needed"]
        assert not (await parts.vms.edit(EditVm(vm="web", cpus=3)))["restart_needed"]
        await parts.scheduler.edit(EditVm(vm="web", cpu_model="x86-64-v2"))
        assert (await parts.vms.edit(EditVm(vm="web", cpus=4)))["restart_needed"]


async def test_a_promotion_at_a_lesser_site_says_which_flags_are_missing(tmp_path):
    offered = {"main": BETTER, "dr": LESSER}
    settings = {
        name: {
            f"vm.{key}": value for key, value in kvm(tmp_path / f"qemu-{name}", features).items()
        }
        for name, features in offered.items()
    }
    async with promotions.all_paired(tmp_path, *offered, settings=settings) as (main, dr):
        await done(main, "vms", name="web", tags=["prod"], **TINY)
        assert vm_of(main, "web").cpu_flags == "adx,erms,rdtscp,smep"
        await promotions.copy_to(main, "dr", "web")
        await promotions.lose(main, dr)
        for dry_run in True, False:
            [vm] = (await done(dr, promotions.PROMOTE, all=True, dry_run=dry_run))["vms"]
            assert vm["state"] == "running"
            assert "on dr it boots without the CPU flags adx, erms" in vm["notes"]
        assert "without the CPU flags adx, erms" in (await dr.call("GET", "vms/web"))["cpu_warning"]
