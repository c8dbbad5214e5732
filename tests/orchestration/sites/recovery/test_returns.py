"""What a stopped VM has left behind, when it comes home by an unusual way."""

from __future__ import annotations

import time
from unittest.mock import AsyncMock, patch

import pytest

from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.sites.copies.directory import offer_of
from novacron.orchestration.sites.copies.messages import OFFER, SUCCESSOR, Successor
from novacron.orchestration.sites.copies.records import COPIES, Policy
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE
from novacron.orchestration.sites.recovery import hearing
from novacron.orchestration.sites.recovery.arrivals import Arrivals
from novacron.vm.errors import VmConflictError
from tests.orchestration.sites.recovery.test_promotions import all_paired, copy_to, create
from tests.orchestration.sites.recovery.test_two_sites import (
    cut,
    done,
    has_left,
    host,
    send_round,
    task,
    view,
    vm_of,
)
from tests.waiting import until

pytestmark = pytest.mark.slow


async def switch(source, target):
    await copy_to(source, target.name)
    await done(source, f"sites/{target.name}/switch", vms=["db"])
    await until(lambda: has_left(source, "db") and not host(target).tasks.unfinished())


async def held_from(node, site):
    [copy] = (await node.call("GET", f"site-status?site={site}"))["held"]
    return copy


async def test_a_locked_copy_takes_rounds_once_its_vm_is_home_by_way_of_a_third_site(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(hearing, "ASK_INTERVAL_SECONDS", 0.2)
    async with all_paired(tmp_path, "main", "dr", "third") as (main, dr, third):
        id = await create(main, "db")
        with patch.object(Arrivals, "_unlock", AsyncMock()):  # As if its node were lost by then.
            await switch(main, dr)
        assert "is being brought" in (await held_from(dr, "main"))["why"]
        await switch(dr, third)
        assert (await held_from(dr, "main"))["state"] == "locked"
        await until(lambda: view(main, PRIMARIES)[id].is_passed_on)
        await main.call("POST", "site-protections/remove", site="dr", tags=["prod"])
        await switch(third, main)
        await until(lambda: view(dr, PRIMARIES)[id].is_passed_on)

        async def offer_and_fail(*arguments):
            with pytest.raises(VmConflictError, match="locked: the VM is being brought"):
                await OFFER.call(main.sites.peers("dr"), ANY_NODE, first)
            raise VmConflictError("no room")

        policy = Policy(every_seconds=3600, keep_seconds=3600)
        first = offer_of(vm_of(main, "db"), policy, view(main, PRIMARIES)[id].generation)
        with patch.object(Arrivals, "_install", offer_and_fail):
            failed = await task(dr, "site-copies/promote", vms=["db"], site="main", force=True)
        assert failed.error["what"] == "no room"
        assert (await held_from(dr, "main"))["why"] == "the VM was brought to this site"

        await copy_to(main, "dr")
        await send_round(main, "dr", "db")
        await until(lambda: not any(copy.locked for copy in view(dr, COPIES).values()))


async def test_a_former_holder_takes_a_vm_from_the_site_that_its_sender_confirms(tmp_path):
    async with all_paired(tmp_path, "main", "dr", "third") as (main, dr, third):
        ids = {name: await create(main, name) for name in ("db", "web")}
        await copy_to(main, "third", *ids)
        await main.call("POST", "site-protections/remove", site="third", tags=["prod"])
        await until(lambda: all(copy.ended_at for copy in view(third, COPIES).values()))
        early = offer_of(vm_of(main, "db"), Policy(every_seconds=60, keep_seconds=60), 1)
        with pytest.raises(VmConflictError, match="from a third site"):
            await OFFER.call(dr.sites.peers("third"), ANY_NODE, early)

        await copy_to(main, "dr")
        await done(main, "sites/dr/switch", all=True)
        await until(lambda: has_left(main, *ids) and not host(dr).tasks.unfinished())
        other = Successor(vm_id=ids["db"], authorities=("another CA",))
        assert not (await SUCCESSOR.call(third.sites.peers("main"), ANY_NODE, other)).generation
        with cut(SUCCESSOR)[0]:
            refusal = await dr.refused("POST", "vms/web/site-migration", site="third")
        assert "from a third site" in refusal

        await done(dr, "vms/web/site-migration", site="third")
        await copy_to(dr, "third", "db")
        history = (await third.call("GET", "site-status?site=main"))["held"]
        assert [copy["why"] for copy in history] == 2 * [
            "the VM has moved from site main to site dr"
        ]


async def test_a_copy_ends_when_its_vm_migrates_home_without_a_protection(tmp_path):
    async with all_paired(tmp_path, "main", "dr") as (main, dr):
        await create(main, "db")
        await switch(main, dr)
        await main.call("POST", "site-protections/remove", site="dr", tags=["prod"])
        await dr.call("POST", "site-protections/remove", site="main", vms=["db"])
        await done(dr, "vms/db/site-migration", site="main")
        await until(lambda: has_left(dr, "db"))
        assert (await held_from(dr, "main"))["end_reason"] == "unprotected"


async def test_old_disks_from_the_trash_claim_no_later_backups_of_their_vm(tmp_path):
    async with all_paired(tmp_path, "main", "dr") as (main, dr):
        id = await create(main, "db")
        before = time.time()
        await switch(main, dr)
        after = time.time()
        [entry] = (await main.call("GET", "trash"))["entries"]
        await done(main, f"trash/{entry['id']}/restore", name="old")
        assert before < vm_of(main, "old").ancestors[id] < after
