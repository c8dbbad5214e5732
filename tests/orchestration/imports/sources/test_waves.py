"""Imports of many VMs, and trials, from a fake source."""

from dataclasses import replace

from novacron.data_directory import DataDirectory
from novacron.orchestration.imports.sources import placement, plans
from novacron.vm.sources.errors import SourceError, SourceUnreachableError
from tests.orchestration.imports.sources.admins import MIB, SLOWLY, admin_at, define
from tests.vm.launching import end_processes


def states(result):
    return [(vm["name"], vm["state"]) for vm in result["vms"]]


async def test_a_wave_keeps_the_start_order_and_reports_each_vm(root, fake, tmp_path, monkeypatch):
    orders = {"app": None, "cache": 2, "db": 1}
    ids = {
        define(fake, tmp_path, name, tags=["wave-1"], start_order=order)[0]: name
        for name, order in orders.items()
    }
    define(fake, tmp_path, "other")
    mark, seen = fake.mark, []

    async def note_and_mark(id, disks):
        seen.append((ids[id], len(admin.host.power.all_guests())))
        if len(seen) == 2:
            raise SourceError("injected fault")
        return await mark(id, disks)

    monkeypatch.setattr(fake, "mark", note_and_mark)
    async with admin_at(root, fake) as admin:
        result = await admin.result(await admin.begin(tag="Wave-1", live=True, parallel=3))
        assert seen == [("db", 0), ("cache", 1), ("app", 1)]
        assert states(result) == [("db", "running"), ("cache", "failed"), ("app", "running")]
        assert [line.startswith("cache: injected fault") for line in result["failed"]] == [True]
        again = await admin.result(await admin.begin(tag="wave-1"))
        assert states(again) == [("db", "skipped"), ("cache", "stopped"), ("app", "skipped")]


async def test_the_earlier_vms_of_a_wave_count_against_the_later(root, fake, tmp_path):
    ids = [define(fake, tmp_path, name, autostart=True)[0] for name in ("web", "Web", "db")]
    async with admin_at(root, fake) as admin:
        assert "also named" in await admin.needs(*ids)
        most = {"live": True, "memory_bytes": 64 * MIB}
        admin.host.admission.capacity.cpu_limit = 1
        assert await admin.needs("web", **most) == ""
        assert "not enough vCPUs for db" in await admin.needs("web", "db", **most)
        await admin("project.create", name="team", vms=1)
        assert await admin.needs("web", project="team") == ""
        assert "quota" in await admin.needs("web", "db", project="team")
        admin.assert_no_vms()
    assert all(fake.vms[id].autostart for id in ids)


async def test_a_wave_takes_the_vms_that_it_can_and_names_the_rest(
    root, fake, tmp_path, monkeypatch
):
    ids = {
        name: define(fake, tmp_path, name, autostart=True)[0] for name in ("gone", "hung", "web")
    }
    ids["lan"] = define(fake, tmp_path, "lan", autostart=True, mac="52:54:00:12:34:56")[0]
    (tmp_path / "gone.raw").unlink()
    inspect = fake.inspect

    async def hang_on_one(id):
        if id == ids["hung"]:
            raise SourceUnreachableError("cannot inspect it", why="its storage did not respond")
        return await inspect(id)

    monkeypatch.setattr(fake, "inspect", hang_on_one)
    async with admin_at(root, fake) as admin:
        assert len((await admin("source.vm.list"))["vms"]) == 4
        await admin.refused("source.import", "vm.conflict", vms=["gone", "lan"])
        # The VMs that are left take none of the quota.
        await admin("project.create", name="team", vms=1)
        names = "lan", "gone", "hung", "web", "typo"
        result = await admin.result(await admin.begin(*names, project="team"))
        assert [(vm["source_vm"], vm["state"], bool(vm["needs"])) for vm in result["vms"]] == [
            (name, "stopped" if name == "web" else "failed", name != "web") for name in names
        ]
        causes = "--map-network", "gone.raw", "did not respond", "no VM typo"
        assert all(cause in line for cause, line in zip(causes, result["failed"], strict=True))
        again = await admin("source.import.plan", all=True)
        assert [vm["name"] for vm in again["vms"] if vm["imported_as"]] == ["web"]
    assert [name for name, id in ids.items() if not fake.vms[id].autostart] == ["web"]


async def test_only_the_vms_that_pass_count_against_the_limit(root, fake, tmp_path, monkeypatch):
    for module in (placement, plans):
        monkeypatch.setattr(module, "MAX_WAVE_VMS", 2)
    define(fake, tmp_path, "a-lan", mac="52:54:00:12:34:56")
    for name in ("b", "c", "d", "e"):
        define(fake, tmp_path, name)
    async with admin_at(root, fake) as admin:
        vms = (await admin("source.import.plan", all=True, staging_pool="local"))["vms"]
    assert [vm["name"] for vm in vms if not vm["needs"]] == ["b", "c"]
    assert ["at most 2 VMs" in str(vm["needs"]) for vm in vms] == [False] * 3 + [True] * 2
    for vm in vms[1:3]:
        assert sum("--staging-pool has no effect" in line for line in vm["warnings"]) == 1


async def test_a_wave_copies_a_few_at_a_time_and_survives_a_restart(root, fake, tmp_path):
    disks = {name: define(fake, tmp_path, name)[1] for name in ("db", "web")}
    async with admin_at(root, fake) as admin:
        task = await admin.begin("db", "web", live=True, parallel=1, **SLOWLY)
        await admin.until(
            "task.read", lambda now: "db: copying" in now["progress"]["text"], task=task["id"]
        )
        assert [vm["name"] for vm in (await admin("vm.list"))["vms"]] == ["db"]
    async with admin_at(root) as admin:
        await admin("vm.import.limit", vm="db", limit_bytes_per_second=0)
        assert states(await admin.result(task)) == [("db", "running"), ("web", "running")]
        await admin("vm.import.limit", vm="web", limit_bytes_per_second=0)
        await admin.settled()
        for name, disk in disks.items():
            admin.assert_disk(name, disk)


async def test_a_trial_changes_nothing_and_gives_way_to_the_import(root, fake, tmp_path):
    id, _ = define(fake, tmp_path, "shop", autostart=True, mac="52:54:00:12:34:56")
    before = replace(fake.vms[id])
    async with admin_at(root, fake) as admin:
        outcome = await admin.imported("shop", trial=True)
        assert (outcome["name"], outcome["state"]) == ("shop-trial", "trial")
        vm = await admin("vm.read", vm="shop-trial")
        assert (vm["state"], vm["live_import"]["copied_bytes"]) == ("running", 0)
        assert [(nic["mac"], nic["isolated"]) for nic in vm["nics"]] == [
            ("52:54:00:12:34:56", True)
        ]
        assert fake.vms[id] == before
        await admin.refused("source.remove", "vm.conflict")
        await admin.imported("shop", network_map=[{"source": "NIC 1", "network": "user"}])
        await admin.settled()
        assert [vm["name"] for vm in (await admin("vm.list"))["vms"]] == ["shop"]


async def test_a_trial_is_discarded_when_it_expires_or_its_host_has_crashed(root, fake, tmp_path):
    id, _ = define(fake, tmp_path, "shop")
    async with admin_at(root, fake) as admin:
        await admin.imported("shop", trial=True, trial_seconds=1)
        await admin.settled()
        admin.assert_no_vms()
        await admin.imported("shop", trial=True)
    async with admin_at(root) as admin:
        await admin.until("vm.read", lambda vm: not vm["live_import"]["problem"], vm="shop-trial")
    end_processes(DataDirectory(root))
    async with admin_at(root) as admin:
        await admin.settled()
        admin.assert_no_vms()
    assert not fake.vms[id].holder
