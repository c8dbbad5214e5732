"""Every order of switches, late messages and promotions between two sites, up to a bound."""

from __future__ import annotations

from typing import NamedTuple

import pytest

from novacron.orchestration.frame.records.primaries import Handover, Primary
from novacron.orchestration.sites.recovery import core
from novacron.orchestration.sites.recovery.core import Claim

PARTNER = "partner"
CLOCKS = (10.0, 0.0)
"""They stand still and differ, so that only causality can order the generations."""


class World(NamedTuple):
    """A message that was sent may arrive at any later time, and again."""

    records: tuple[Primary | None, Primary | None] = (core.unmoved("web"), None)
    messages: frozenset[tuple[str, int, Claim]] = frozenset()
    switches: int = 0
    promotions: int = 0

    def with_record(self, site, record, *sent, **counts):
        records = (record, self.records[1]) if site == 0 else (self.records[0], record)
        return self._replace(records=records, messages=self.messages | {*sent}, **counts)

    def able(self):
        return [
            site
            for site, one in enumerate(self.records)
            if one and core.may_start(one, one.installed)
        ]


def arriving(token):
    return Primary(generation=0, name="web", since=0, token=token)


def offer_of(record):
    handover = record.handover
    return Claim(
        generation=handover.offered, token=handover.token, installed=record.installed, is_yours=True
    )


def deliver(world, kind, site, claim):
    record, now = world.records[site], CLOCKS[site]
    if kind == "take":
        new = core.taken(record, arriving(claim.token), PARTNER, claim.generation)
        return world.with_record(site, new or record)
    if kind == "withdraw":
        new = core.withdrawn(record, "web", PARTNER, claim, now)
        return world.with_record(site, new, ("claim", 1 - site, core.claim_for(new, PARTNER)))
    return world.with_record(site, record and core.heard(record, PARTNER, claim, now))


def successors(world, switches, promotions):
    for message in world.messages:
        yield deliver(world, *message)
    for site, record in enumerate(world.records):
        now, other = CLOCKS[site], 1 - site
        if world.promotions < promotions:
            count, token = {"promotions": world.promotions + 1}, f"p{world.promotions}"
            if record is None or not record.is_here:
                new = core.promoted(record, arriving(token), PARTNER, 0, now)
                yield world.with_record(site, new, **count)
            else:
                yield world.with_record(site, core.reclaimed(record, token, now), **count)
        if record is None:
            continue
        if PARTNER in record.sites:
            yield deliver(world, "claim", other, core.claim_for(record, PARTNER))
        if (handover := record.handover) is None:
            token = f"s{world.switches}"
            handover = Handover(pairing=PARTNER, token=token, node="", task="", was_running=False)
            if world.switches < switches and (new := core.begun(record, handover)):
                yield world.with_record(site, new, switches=world.switches + 1)
        elif not handover.offered:
            yield world.with_record(site, core.called_off(record, handover.token, now))
            generation = core.later_generation(now, record.generation)
            new = core.offered(record, handover.token, generation)
            yield world.with_record(site, new, ("take", other, offer_of(new)))
        else:
            yield world.with_record(site, record, ("withdraw", other, offer_of(record)))


def all_worlds(switches, promotions):
    seen, unexplored = {World()}, [World()]
    while unexplored:
        for world in successors(unexplored.pop(), switches, promotions):
            if world not in seen:
                seen.add(world)
                unexplored.append(world)
    return seen


def healed(world):
    """What the controllers do once every task has ended and the link is back."""
    for site in (0, 1) * 3:
        record = world.records[site]
        if record and record.handover and not record.handover.offered:
            world = world.with_record(site, core.called_off(record, record.handover.token, 0))
        elif record and record.handover:
            world = deliver(world, "withdraw", 1 - site, offer_of(record))
        if (theirs := world.records[1 - site]) and PARTNER in theirs.sites:
            world = deliver(world, "claim", site, core.claim_for(theirs, PARTNER))
    return world


def test_switches_never_let_two_sites_start_and_end_with_one():
    worlds = all_worlds(switches=3, promotions=0)
    assert {tuple(world.able()) for world in worlds} == {(), (0,), (1,)}
    assert all(len(healed(world).able()) == 1 for world in worlds)


def test_after_promotions_the_sites_agree_on_one_when_they_meet():
    worlds = all_worlds(switches=1, promotions=2)
    assert any(len(world.able()) == 2 for world in worlds)
    assert [world for world in worlds if len(healed(world).able()) != 1] == []


@pytest.mark.parametrize("is_yours", [False, True])
def test_a_site_that_missed_several_switches_retires_its_old_copy(is_yours):
    claim = Claim(generation=9000, token="c", installed=9000, is_yours=is_yours)
    record = core.heard(core.unmoved("web"), PARTNER, claim, 1.0)
    assert core.is_left_over(record, vm_generation=500)
    assert core.may_start(record, vm_generation=9000) == is_yours


def test_a_withdrawn_switch_keeps_the_vm_and_starts_it_again():
    handover = Handover(
        pairing=PARTNER, token="s", node="", task="", was_running=True, after=("db",)
    )
    offered = core.offered(core.begun(core.unmoved("web"), handover), "s", 7000)
    assert core.called_off(offered, "s", 1.0) == offered
    theirs = core.withdrawn(None, "web", PARTNER, offer_of(offered), 1.0)
    record = core.heard(offered, PARTNER, core.claim_for(theirs, PARTNER), 1.0)
    assert core.may_start(record, vm_generation=0)
    assert record.start_after == ("db",)
    assert core.taken(theirs, arriving("s"), PARTNER, 7000) is None
