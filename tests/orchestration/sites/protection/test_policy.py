"""Which protection applies, whose turn it is, and whether the link keeps up."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from novacron.api.projects.views import VIEWS
from novacron.orchestration.nodes.vm_history.core import Census, KnownVm
from novacron.orchestration.sites.protection import selection
from novacron.orchestration.sites.protection.forecast import forecast, smoothed_rate
from novacron.orchestration.sites.protection.limits import share_of_limit
from novacron.orchestration.sites.protection.records import Progress, protections_of
from novacron.orchestration.sites.protection.requests import ProtectVms
from novacron.orchestration.sites.protection.selection import Selection
from novacron.orchestration.sites.protection.turns import Turns
from novacron.security.access.scope import ProjectScope

MBIT = 125_000


def protect(existing, vms=(), tags=(), project="", **settings):
    chosen = Selection({f"id-{name}": name for name in vms}, tags, project)
    own, others = selection.protect(existing, "p", chosen, ProtectVms(site="dr", **settings), 0)
    return [*filter(None, ({one.key: one for one in existing} | others | {own.key: own}).values())]


def test_repeating_the_command_changes_only_the_given_settings():
    first = protect([], tags=["prod"], every_seconds=60, pool_map={"fast": "local"})
    [again] = protect(first, tags=["prod"], limit_bits_per_second=8)
    assert (again.name, again.policy, again.limit_bits_per_second) == ("prod", first[0].policy, 8)


def test_a_vm_that_gets_its_own_settings_leaves_its_protection_and_keeps_the_rest():
    both = protect([], ["web", "db"], network_map={"lan": "dr-lan"})
    rest, own = protect(both, ["web"], every_seconds=10)
    assert (rest.name, [*rest.vms.values()], rest.policy.every_seconds) == ("web", ["db"], 300)
    assert (own.name, own.policy.network_map) == ("web-2", {"lan": "dr-lan"})


def test_a_name_wins_over_a_tag_and_a_project_confines_its_tags():
    known = protect([], tags=["prod"], project="shop", every_seconds=1)
    known = protect(known, ["shop_db"], every_seconds=900)

    def applying(name):
        return [one.name for one in protections_of(known, f"id-{name}", name, ["prod"]).values()]

    assert [*map(applying, ("shop_db", "shop_web", "blog_web"))] == [["shop-db"], ["shop-prod"], []]


def test_a_restored_vm_is_followed_by_its_own_node_unless_it_has_another_protection():
    census = Census({"id-new": KnownVm("id-new", "db", (), "a", "a", {"id-db": 1.0})}, {})
    old, own = protect(protect([], ["db"]), ["new"])
    assert selection.followed(old, [old], census, "a").vms == {"id-new": "db"}
    assert selection.followed(old, [old], census, "b") == old
    assert selection.followed(old, [old, own], census, "a") == old
    on_lost_node = Census({**census.vms, "id-db": KnownVm("id-db", "db", (), "b", "b", {})}, {})
    assert selection.followed(old, [old], on_lost_node, "a").vms == {"id-db": "db", "id-new": "db"}
    assert selection.followed(old, [old, own], on_lost_node, "a") == old


def copy(change, link=None):
    rates = {"change_bytes_per_second": change, "link_bytes_per_second": link}
    return Progress(pairing="p", vm_id="v", name="db", node="a", since=0, **rates)


def test_the_forecast_counts_the_limit_and_all_that_shares_the_link():
    own = [copy(10 * MBIT, 50 * MBIT), copy(10 * MBIT)]
    assert forecast([copy(None, MBIT)], [], 0).keeps_up is None
    assert forecast([copy(MBIT)], [], 0).keeps_up is None
    assert forecast(own, [], 0)[2:] == (0.4, "")
    crowded = forecast(own, [copy(40 * MBIT)], 0)
    assert crowded.keeps_up is False
    assert "change 60 Mbit/s, and the link is predicted to carry 50 Mbit/s" in crowded.problem
    assert "its limit is 10 Mbit/s" in forecast(own, [], 10**7).problem


def test_one_busy_round_moves_the_change_rate_only_a_little():
    assert smoothed_rate(None, 6000, 60) == 100
    assert smoothed_rate(100, 66_000, 60) == pytest.approx(200)
    assert smoothed_rate(100, 3600, 3600) == 1


def test_nodes_share_a_limit_and_one_that_is_not_recorded_takes_the_least():
    assert share_of_limit(60, {"a"}, "a", 3) == 60
    assert share_of_limit(60, {"a", "b"}, "a", 3) == 30
    assert share_of_limit(60, set(), "a", 3) == 20


async def test_the_most_overdue_goes_first_and_a_cancelled_wait_keeps_no_turn():
    turns, order, scopes = Turns(1), [], {due: trio.CancelScope() for due in (5, 1, 9, 3)}

    async def run(due):
        with scopes[due]:
            async with turns.take(due):
                order.append(due)
                await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery, turns.take(0):
        for due in scopes:
            nursery.start_soon(run, due)
        await trio.testing.wait_all_tasks_blocked()
        scopes[3].cancel()
    assert order == [1, 5, 9]


def test_a_member_sees_only_the_state_of_its_own_copies():
    def sent(name, state):
        return {"name": name, "state": state, "why": "pool ssd on dr-1 is full", "holder": "dr-1"}

    others = {key: [{"name": "shop_web"}] for key in ("sites", "protections", "held", "problems")}
    status = others | {"ok": False, "sent": [sent("shop_db", "first"), sent("blog_db", "late")]}
    status["away"] = [{"name": "shop_app"}, {"name": "blog_app"}]
    shop = frozenset({"shop"})
    shown = VIEWS["site_status"](status, ProjectScope(usable=shop, listed=shop))
    hidden = {"why": "an administrator can see why", "holder": None}
    assert shown == {key: [] for key in others} | {
        "ok": True,
        "away": [{"name": "shop_app"}],
        "sent": [sent("shop_db", "first") | hidden],
    }
