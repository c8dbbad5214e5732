"""What the status says, and what is sent, when a copy is lost or its VM changes. No guest runs."""

from __future__ import annotations

import json
import shutil
from functools import partial
from unittest.mock import patch

import pytest
import trio

from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.sites.copies import messages
from novacron.orchestration.sites.copies.records import COPIES
from novacron.orchestration.sites.pairing.site_peers import ANY_NODE
from novacron.orchestration.sites.protection import confirmations, known_vms, sender
from novacron.orchestration.sites.protection.component import SiteProtection
from novacron.orchestration.sites.protection.delivery import Delivery
from novacron.orchestration.sites.protection.records import PROGRESS, PROTECTIONS
from tests.orchestration.sites.paired import site_nodes
from tests.orchestration.sites.recovery.test_two_sites import (
    GRANTS,
    SETTINGS,
    TINY,
    cut,
    done,
    grant,
    has_left,
    host,
    sites,
    trash,
    view,
    vm_of,
)
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _ask_often(monkeypatch):
    monkeypatch.setattr(confirmations, "INTERVAL_SECONDS", 0.2)
    monkeypatch.setattr(confirmations, "LISTING_INTERVAL_SECONDS", 0.2)
    monkeypatch.setattr(sender, "MAX_RETRY_SECONDS", 0.2)


async def shown(node, side, why="", **fields):
    """Wait for a copy whose row has these *fields*, and *why* in its remark."""
    report = (await node.real[SiteProtection].use()).report

    def rows():
        return report.overview(node.sites.pairings())[side]

    def matching():
        return [row for row in rows() if fields.items() <= row.items() and why in row["why"]]

    try:
        return (await until(matching, every=0.05))[0]
    except AssertionError as exc:
        exc.add_note(str(rows()))
        raise


async def create(node, name, **settings):
    await done(node, f"nodes/{node.name}/vms", name=name, start=False, **TINY, **settings)
    return vm_of(node, name)


async def idle(node):
    await until(lambda: not host(node).tasks.unfinished())


async def rounds(node, name, site="main"):
    found = await node.call("GET", f"site-copies/{name}/rounds?site={site}")
    return [one["id"] for one in found["rounds"]]


def unknown(call):
    """Make *call* fail as it does at a node of an earlier release."""
    return patch.object(call, "call", side_effect=UnknownRequestError("unknown request"))


async def test_a_lost_copy_fails_the_check_until_it_is_sent_again(tmp_path, command):
    async with sites(tmp_path) as ([main], [dr]):
        vm, send = await create(main, "db"), Delivery.send
        disk = host(main).pools.get("local").path / vm.disks[0].file
        await trio.run_process(["qemu-io", "-c", "write -q 0 128k", disk])
        await command(main, "protect db --to dr --every 7d --now")

        async def recovers(lose, why):
            async def send_later(*arguments):
                await checked.wait()
                return await send(*arguments)

            checked, before = trio.Event(), await rounds(dr, "db")
            await until(
                lambda: [one.latest_round for one in view(dr, COPIES).values()] == before[-1:]
            )
            with patch.object(Delivery, "send", send_later):
                await lose()
                row = await shown(main, "sent", why, state="failing")
                assert why in await command(main, "status --check", 1)
                checked.set()
            await until(
                lambda: {one.round for one in view(main, PROGRESS).values()} - {"", *before}
            )
            await shown(main, "sent", state="ok")
            await shown(dr, "held", state="ok")
            assert (await rounds(dr, "db"))[-1] not in before
            return row

        discard = partial(command, dr, "discard db --yes")
        assert (await recovers(discard, "has lost the copy"))["age_seconds"] is None
        with unknown(messages.CONFIRM):
            await recovers(discard, "has lost the copy")
        files = host(dr).pools.get("local").path / "site-copies"
        await recovers(partial(trio.to_thread.run_sync, shutil.rmtree, files), "has lost the copy")
        notice = messages.OfCopy(vm_id=vm.id)
        end = partial(messages.END.call, main.sites.peers("dr"), ANY_NODE, notice)
        await recovers(end, "is not as it was sent")

        kept = await rounds(dr, "db")
        with cut(messages.CONFIRM)[0], patch.object(sender, "UNCONFIRMED_SECONDS", 0):
            await shown(main, "sent", "does not confirm the copy: the link is cut", state="failing")
        await shown(main, "sent", state="ok")
        assert await rounds(dr, "db") == kept


async def test_rounds_are_requested_and_confirmed_through_other_nodes(tmp_path, command):
    async with sites(tmp_path, main=2, dr=2) as ([main, main_2], [dr, dr_2]):
        for node in (main, main_2, dr, dr_2):
            await node.real[SiteProtection].use()
        # So that dr-2, which main cannot dial, holds the copies.
        await dr.call("POST", "node/cordon")
        await create(main, "web", tags=["prod"])
        db = await create(main_2, "db", tags=["prod"])
        await until(lambda: db.id in view(main, VMS))
        assert "sent a round of db, web" in await command(
            main, "protect --tag prod --to dr --every 7d --now"
        )
        await shown(main, "sent", name="db", holder="dr-2")

        async def counts():
            return [len(await rounds(dr, name)) for name in ("db", "web")]

        before, saved = await counts(), dict(view(main, PROTECTIONS))
        assert not json.loads(await command(main, "protect db --to dr --now --dry-run --json"))[
            "rounds"
        ]
        await command(main, "protect db --to dr --now")
        assert (await counts(), dict(view(main, PROTECTIONS))) == (
            [before[0] + 1, before[1]],
            saved,
        )
        with cut(messages.OFFER)[0]:
            assert "no round of db: the link is cut" in await command(
                main, "protect db --to dr --now", 1
            )
        await shown(main, "sent", name="db", state="ok")

        latest = (await rounds(dr, "db"))[-1]
        await until(lambda: any(one.latest_round == latest for one in view(dr, COPIES).values()))
        inquiry = messages.Inquiry(rounds={db.id: latest})
        confirm = partial(messages.CONFIRM.call, main.sites.peers("dr"), dr.id, inquiry)
        assert (await confirm()).copies == {db.id: messages.CopyFinding(round=latest)}
        with unknown(messages.LATEST):
            assert (await confirm()).copies == {db.id: messages.CopyFinding(round=latest)}

        await main_2.stop()
        printed = await command(main, "protect --name prod --to dr --now", 1)
        assert "sent a round of web\nno round of db: its node main-2" in printed
        await dr_2.stop()
        with patch.object(sender, "UNCONFIRMED_SECONDS", 0):
            row = await shown(
                main, "sent", "holder dr-2 is unreachable", name="web", state="failing"
            )
        assert row["copied_at"]


async def test_a_protection_follows_a_move_and_a_restore_but_no_namesake(tmp_path, command):
    async with sites(tmp_path) as ([main], [dr]):
        first = await create(main, "db")
        await command(main, "protect db --to dr --every 7d --now")
        await main.call("POST", "projects", name="shop", allows=["user-network", "loopback"])
        await idle(main)
        await main.call("PATCH", "vms/db", name="shop_db")
        for node, side in ((main, "sent"), (dr, "held")):
            await shown(node, side, name="shop_db", lacks_grant=True)
            assert "--projects default,shop" in await command(node, "status --check", 1)
        await grant([dr], projects=["default", "shop"])
        await shown(main, "sent", state="ok", lacks_grant=False)

        await done(main, "vms/shop_db?trash=true", "DELETE")
        await shown(dr, "held", "has deleted the VM", state="ended", end_reason="deleted")
        await done(main, f"trash/{trash(main)[0].id}/restore", name="shop_db")
        second = vm_of(main, "shop_db")
        await shown(
            main, "sent", id=second.id, state="ok", protection="db", every_seconds=7 * 86400
        )
        printed = await command(dr, "status")
        assert f"shop_db ({first.id[:8]}) from main: site main has deleted" in printed
        assert f"shop_db ({second.id[:8]})" in printed
        assert "ambiguous" in await command(dr, "discard shop_db --yes", 1)
        await create(dr, second.id[:8])
        assert "holds no copy" in await command(dr, f"discard {second.id[:8]} --yes", 1)

        await done(main, "vms/shop_db", "DELETE")
        third = await create(main, "shop_db")
        advice = "protect shop_db --to dr --name db"
        assert advice in await command(main, "status")
        await command(main, f"{advice} --now")
        assert advice not in await command(main, "status")
        await command(main, "unprotect shop_db --from dr")
        await shown(dr, "held", id=third.id, end_reason="unprotected")


async def test_a_third_site_keeps_the_history_of_a_vm_that_changes_sites(tmp_path, command):
    async with site_nodes(tmp_path, "main", "dr", "third", settings=SETTINGS) as nodes:
        main, dr, third = nodes
        for node in nodes:
            await node.start()
        for guest, inviter, name in (
            (main, dr, "main"),
            (main, third, "main"),
            (dr, third, "west"),
        ):
            token = (await inviter.call("POST", "sites", name=name, **GRANTS))["token"]
            await guest.call("POST", "site-joins", name=inviter.name, token=token, **GRANTS)
            await until(partial(guest.reaches, inviter.name), every=0.02)
        for name in ("web", "db"):
            await create(main, name)
        for site in ("third", "dr"):
            await command(main, f"protect web db --to {site} --every 7d --now")
        await until(lambda: all(copy.other_holders for copy in view(third, COPIES).values()))
        history = {name: {*await rounds(third, name)} for name in ("web", "db")}

        await done(main, "sites/dr/switch", vms=["web"])
        await shown(third, "held", "from site main to site west", state="ended", end_reason="moved")
        await until(lambda: has_left(main, "web"))
        await command(dr, "protect web --to third --every 7d --now")
        await shown(dr, "sent", site="main", state="ok")

        await done(dr, "sites/main/switch", vms=["web"])
        await shown(third, "held", "from site west to site main", state="ended")
        await shown(third, "held", name="web", site="main", state="ok", end_reason=None)

        await main.stop()
        await done(dr, "site-copies/promote", vms=["db"], force=True)
        await command(dr, "protect db --to third --every 7d --now")
        await shown(third, "held", "site west has taken the VM over", name="db", expires_at=None)
        for name, earlier in history.items():
            assert earlier <= {*await rounds(third, name)}


async def test_the_status_visits_all_vms_once_and_only_with_another_site(tmp_path):
    async with sites(tmp_path) as ([main], _):
        report = (await main.real[SiteProtection].use()).report
        with patch.object(known_vms, "take_census", wraps=known_vms.take_census) as census:
            report.overview([])
            assert census.call_count == 0
            report.overview(main.sites.pairings())
            assert census.call_count == 1


async def test_a_repeated_discard_takes_no_copy_whose_id_begins_with_the_name(tmp_path, command):
    async with sites(tmp_path) as ([main], [dr]):
        payroll = await create(main, "payroll")
        name = (await create(main, payroll.id[:6])).name
        await command(main, f"protect payroll {name} --to dr --every 7d --now")
        await command(main, f"unprotect {name} --from dr")
        await shown(dr, "held", name=name, state="ended")
        await command(dr, f"discard {name} --yes")
        assert "holds no copy" in await command(dr, f"discard {name} --yes", 1)
        await command(dr, f"discard {payroll.id[:7]} --yes")
