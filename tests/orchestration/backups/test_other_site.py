"""The backups of a VM that is switched between two sites of whole nodes."""

import time

import pytest

from novacron.cli.backups.status import as_text
from novacron.orchestration.sites.recovery import return_protection
from tests.orchestration.sites.recovery.test_two_sites import TINY, done, has_left, protect, sites
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_a_switched_vm_keeps_its_backups_and_its_former_site_leaves_it_alone(
    tmp_path, monkeypatch
):
    isolate_restic(tmp_path, monkeypatch)
    vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    async with sites(tmp_path) as ([main], [dr]):
        for node in (main, dr):
            await node.call("POST", "backup-targets", name="vault", **vault)
        await done(main, "vms", name="db", tags=["prod"], start=False, **TINY)
        at = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
        await main.call("POST", "backup-schedules", name="n", target="vault", at=at, vms=["db"])
        await done(main, "vms/db/backups", target="vault")
        await protect(main, "db", every_seconds=3600)
        await done(main, "sites/dr/switch", vms=["db"])
        await until(lambda: has_left(main, "db"))

        made = (await done(dr, "vms/db/backups", target="vault"))["backup"]
        assert (await done(dr, "backup-targets/vault/verify", source="db"))["backup"] == made

        status = await main.call("GET", "backup-status")
        assert "db has gone to site dr, and gets no backups by n;" in as_text(status)
        [schedule] = (await main.call("GET", "backup-schedules"))["schedules"]
        assert "gone to site dr" in schedule["problems"][0]
        assert schedule["vms"] == ["db"]
        edit = {"name": "n", "target": "vault", "at": at, "vms": schedule["vms"]}
        assert await main.call("POST", "backup-schedules", **edit) == schedule
        result = await done(main, "backup-targets/vault/restore-all", skip_deleted=True)
        assert (result["restored"], result["away"]) == ([], ["db"])
        by_hand = await done(main, "backup-targets/vault/restore", source="db")
        assert "site dr has a VM db" in by_hand["warning"]
        saved = await main.call("POST", "backup-schedules", **edit)
        assert (saved["vms"], saved["problems"]) == (["db"], schedule["problems"])


async def test_a_restore_beside_the_renamed_original_says_that_it_is_not_protected(
    tmp_path, monkeypatch
):
    async def warning(name):
        result = await done(main, "backup-targets/vault/restore", source="broken", name=name)
        return result.get("warning", "")

    isolate_restic(tmp_path, monkeypatch)
    vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    async with sites(tmp_path) as ([main], _):
        await main.call("POST", "backup-targets", name="vault", **vault)
        await done(main, "vms", name="db", start=False, **TINY)
        await main.call("PATCH", "vms/db", name="broken")
        await done(main, "vms/broken/backups", target="vault")
        await main.call("POST", "site-protections", site="dr", vms=["broken"])
        assert "site dr" not in await warning("drill")
        assert "db is not copied to site dr" in await warning("db")


async def test_each_schedule_keeps_its_own_of_two_vms_that_have_left_under_one_name(
    tmp_path, monkeypatch
):
    async def save(name):
        request = {"name": name, "target": "vault", "at": at, "vms": ["db"]}
        await main.call("POST", "backup-schedules", **request)

    isolate_restic(tmp_path, monkeypatch)
    vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    at = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    async with sites(tmp_path) as ([main], [dr]):
        await main.call("POST", "backup-targets", name="vault", **vault)
        for name in ("first", "second"):
            await done(main, "vms", name="db", start=False, **TINY)
            await save(name)
            await done(main, "vms/db/site-migration", site="dr")
            await until(lambda: has_left(main, "db"))
            await dr.call("PATCH", "vms/db", name=name)
        for name in ("first", "second"):
            await save(name)
        listed = (await main.call("GET", "backup-schedules"))["schedules"]
        assert [(row["vms"], len(row["problems"])) for row in listed] == [(["db"], 1)] * 2


@pytest.mark.parametrize("is_name_taken", [False, True])
async def test_a_schedule_that_is_saved_keeps_a_vm_that_is_just_returning(
    tmp_path, monkeypatch, is_name_taken
):
    async def save(vms):
        request = {"name": "n", "target": "vault", "at": at, "vms": vms}
        return await main.call("POST", "backup-schedules", **request)

    async def begin_and_save_as_read(*arguments):
        await begin(*arguments)
        [read] = (await main.call("GET", "backup-schedules"))["schedules"]
        saved.append((await save(read["vms"]))["vms"])

    isolate_restic(tmp_path, monkeypatch)
    vault = {"location": str(quick_repository(tmp_path / "vault")), "password": PASSWORD}
    at = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    begin, saved = return_protection.begin, []
    async with sites(tmp_path) as ([main], [dr]):
        await main.call("POST", "backup-targets", name="vault", **vault)
        for name in ("db", "web"):
            await done(main, "vms", name=name, tags=["prod"], start=False, **TINY)
        await save(["db", "web"])
        await protect(main, "db", every_seconds=3600)
        await done(main, "sites/dr/switch", vms=["db"])
        await until(lambda: has_left(main, "db"))
        name = "old-db" if is_name_taken else "db"
        if is_name_taken:
            await dr.call("PATCH", "vms/db", name=name)
            await done(main, "vms", name="db", start=False, **TINY)
        monkeypatch.setattr(return_protection, "begin", begin_and_save_as_read)
        await done(dr, "sites/main/switch", vms=[name])
        assert saved == [["web"] if is_name_taken else ["db", "web"]]
        [after] = (await main.call("GET", "backup-schedules"))["schedules"]
        assert after["vms"] == [name, "web"]
