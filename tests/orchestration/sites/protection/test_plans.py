"""What plans say about the copies at another site. No guest runs."""

import pytest

from tests.orchestration.sites.protection.test_status import create, idle, shown
from tests.orchestration.sites.recovery.test_two_sites import (
    BY_FORCE,
    done,
    grant,
    has_left,
    send_round,
    sites,
)
from tests.waiting import until

pytestmark = pytest.mark.slow


def effects(plan):
    assert plan["unknown"] == []
    return {(one["vm"], one["outcome"], one["kind"], one["subject"]) for one in plan["effects"]}


async def planned(node, method, path, **body):
    plan = await node.call(method, f"plans/{path}", **body)
    assert plan["refusal"] is None
    return effects(plan)


async def test_what_ends_with_a_protection_a_grant_a_copy_or_a_pairing(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await create(main, "db")
        for site in (main, dr):
            await create(site, "web")
        taken = await main.call("POST", "plans/vms/web/site-migration", site="dr", to="dr-1")
        assert "web already exists" in taken["refusal"]["why"]

        protection = {"site": "dr", "vms": ["db"]}
        begun = {("db", "begins", "site_copy", "dr")}
        assert await planned(main, "POST", "site-protections", **protection) == begun
        assert (await main.call("GET", "site-status"))["protections"] == []
        assert effects((await main.call("POST", "site-protections", **protection))["plan"]) == begun
        await shown(main, "sent", state="ok")
        await shown(dr, "held", state="ok")

        slower = await planned(main, "POST", "site-protections", **protection, every_seconds=900)
        assert slower == {("db", "changes", "site_copy", "dr")}
        ended = {("db", "ends", "site_copy", "dr")}
        assert await planned(main, "POST", "site-protections/remove", **protection) == ended
        assert await planned(main, "POST", "sites/dr/revoke") == ended
        for grants in ({"storage_bytes": 0}, {"projects": ["shop"]}):
            assert await planned(dr, "PATCH", "sites/main", **grants) == {
                ("db", "ends", "site_copy", "main")
            }
        assert await planned(dr, "PATCH", "sites/main", min_history_seconds=60) == set()
        assert await planned(dr, "DELETE", "site-copies/db") == {
            ("db", "destroys", "stored_copy", "main")
        }

        assert await planned(main, "POST", "sites/dr/switch", vms=["db"]) == set()
        await grant([dr], may_start=False)
        refused = await main.call("POST", "plans/sites/dr/switch", vms=["db"])
        assert "start" in str(refused["refusal"])
        await grant([dr], may_start=True)
        await idle(main)
        await done(main, "sites/dr/switch", vms=["db"], **BY_FORCE)
        await until(lambda: has_left(main, "db"))
        plan = await main.call("PATCH", "plans/sites/dr", may_start=False)
        assert [one["text"] for one in plan["effects"]] == ["db loses its way back from site dr"]


async def test_the_plan_of_a_switch_says_what_the_other_site_would_drop(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await create(main, "db", publish=[{"host_port": 18080, "guest_port": 80}])
        await main.call("POST", "site-protections", site="dr", vms=["db"])
        await shown(main, "sent", state="ok")
        await shown(dr, "held", state="ok")
        await idle(main)
        await main.call("PATCH", "vms/db", replicate_seconds=3600)
        await send_round(main, "dr", "db")
        await idle(main)
        lost = {("db", "ends", "port", "tcp:18080"), ("db", "ends", "replica", "")}
        assert await planned(main, "POST", "sites/dr/switch", vms=["db"]) == lost
        promotion = await done(dr, "site-copies/promote", vms=["db"], dry_run=True)
        assert _ended(promotion) == lost
        assert "db loses its published port tcp:18080" in promotion["notes"]

        result = await done(main, "sites/dr/switch", vms=["db"], **BY_FORCE)
        assert _ended(result) == lost
        assert "db loses its published port tcp:18080 at site dr" in result["notes"]


def _ended(result):
    effects = result["plan"]["effects"]
    return {(one["vm"], one["outcome"], one["kind"], one["subject"]) for one in effects}


async def test_a_migration_says_what_the_other_site_has_dropped(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await create(main, "db", publish=[{"host_port": 18080, "guest_port": 80}])
        lost = {("db", "ends", "port", "tcp:18080")}
        assert await planned(main, "POST", "vms/db/site-migration", site="dr") == lost
        estimate = await main.call("POST", "vms/db/site-migration/plan", site="dr")
        result = await done(main, "vms/db/site-migration", site="dr")
        assert _ended(result) == lost
        for shown_to_user in (estimate, result):
            assert "db loses its published port tcp:18080 at site dr" in shown_to_user["warning"]
        assert not (await dr.call("GET", "vms/db"))["publish"]


async def test_the_name_of_a_former_copy_or_vm_is_no_prefix_of_an_id(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await create(main, "db")
        id = (await main.call("GET", "vms/db"))["id"]
        name = id[:6]
        await main.call("POST", "site-protections", site="dr", vms=["db"])
        await shown(dr, "held", state="ok")
        await create(main, name)
        await done(main, f"vms/{name}/site-migration", site="dr")
        await done(dr, f"vms/{name}", "DELETE")
        with pytest.raises(AssertionError, match=f"no copy has the name {name}"):
            await dr.call("POST", "site-copies/promote", vms=[name], dry_run=True)
        [row] = (await done(dr, "site-copies/promote", vms=[id[:8]], dry_run=True))["vms"]
        assert row["name"] == "db"


async def test_a_move_to_another_project_names_the_copies_that_end(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await grant([dr], projects=["shop", "store"])
        for project in ("shop", "store", "lab"):
            await main.call("POST", "projects", name=project, allows=["user-network"])
        await create(main, "shop_db", tags=["prod"])
        await create(main, "shop_web")
        await main.call("POST", "site-protections", site="dr", tags=["prod"], project="shop")
        await main.call("POST", "site-protections", site="dr", vms=["shop_web"])
        await until(lambda: "store" in main.sites.peers("dr").status().granted.projects)

        assert await planned(main, "PATCH", "vms/shop_web", name="store_web") == set()
        ungranted = await planned(main, "PATCH", "vms/shop_web", name="lab_web")
        assert ungranted == {("shop_web", "ends", "site_copy", "dr")}
        for name in ("shop_db", "shop_web"):
            await shown(main, "sent", name=name, state="ok")
        await idle(main)
        moved = await main.call("PATCH", "vms/shop_db", name="store_db")
        assert moved["notes"] == ["shop_db loses its copies at site dr"]
