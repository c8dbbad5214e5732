"""What the receiver allows a partner, and where it puts a copy."""

from __future__ import annotations

import uuid

import pytest
from pydantic import ValidationError

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Grants, Pairing, PartnerTrust
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.sites.copies import locks, rules, succession
from novacron.orchestration.sites.copies.capacity import Amount, shortage
from novacron.orchestration.sites.copies.messages import (
    Offer,
    PoolRoom,
    Proposal,
    Room,
    RoundNotes,
    Sender,
)
from novacron.orchestration.sites.copies.placement import choose_place
from novacron.orchestration.sites.copies.records import Copy, Ending, Policy, StorageUse
from novacron.orchestration.sites.recovery import core
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError

POLICY = {"every_seconds": 60, "keep_seconds": 0}
OFFER = {"vm_id": str(uuid.uuid4()), "name": "db", "pool": "fast", "policy": POLICY, "clock": 0}
A, B = Node("a", "a"), Node("b", "b")


def pairing(**grants):
    return Pairing(name="main", id="p", grants=Grants(**{"storage_bytes": 1000} | grants))


def copy(**fields):
    usual = {"pairing": "p", "vm_id": "v", "name": "db", "holder": "a", "holder_name": "a"}
    return Copy(**usual | {"pool": "local"} | fields, policy=Policy(**POLICY), created_at=0)


def primary(pairing_id, generation=5):
    return Primary(pairing=pairing_id, generation=generation, name="db", since=0)


@pytest.mark.parametrize(
    "wrong",
    [
        {"vm_id": "../other"},
        {"name": "db\n"},
        {"tags": ["x"] * 33},
        {"pool": "../local"},
        {"generation": 2**60},
        {"clock": float("nan")},
        {"policy": POLICY | {"every_seconds": 0}},
        {"policy": POLICY | {"keep_seconds": -1}},
        {"policy": POLICY | {"network_map": {"lan": "a b"}}},
    ],
)
def test_an_offer_is_bounded(wrong):
    Offer.model_validate(OFFER)
    with pytest.raises(ValidationError):
        Offer.model_validate(OFFER | wrong)


def test_the_networks_of_a_round_are_checked_but_may_come_from_a_later_release():
    assert RoundNotes(networks=[{"name": "lan", "later": 1}]).networks[0].name == "lan"
    with pytest.raises(ValidationError):
        RoundNotes(networks=[{"name": "lan", "vlan": 5000}])


def test_maps_must_be_granted_and_other_obstacles_are_warnings():
    def review(maps, **grants):
        used = {"networks": ["lan", "user"], "projects": ["default"], "new_bytes": 600}
        return rules.review(pairing(**grants), Proposal(policy=POLICY | maps, **used), [], 500)

    for maps, grants, text in (
        ({}, {"storage_bytes": 0}, "granted no storage"),
        ({"pool_map": {"fast": "ssd"}}, {}, "site edit main --pools local,ssd"),
        ({"network_map": {"lan": "dr-lan"}}, {}, "not granted network dr-lan"),
    ):
        with pytest.raises(VmError, match=text):
            review(maps, **grants)
    warnings = review({"network_map": {"lan": "dr-lan"}}, networks=("dr-lan",))
    assert [" ".join(one.split()[:3]) for one in warnings] == [
        "network dr-lan does",
        "network user is",
        "project default is",
        "the disks hold",
    ]


@pytest.mark.parametrize(
    ("record", "is_own", "is_taken"),
    [
        (None, False, True),
        (None, True, False),
        (primary(""), False, False),
        (primary("p"), True, True),
        (primary("third"), True, False),
    ],
)
def test_a_vm_of_this_site_gets_a_copy_only_from_the_site_it_went_to(record, is_own, is_taken):
    try:
        rules.check_not_own(pairing(), "db", record, is_own=is_own)
    except VmConflictError:
        assert not is_taken
    else:
        assert is_taken


def test_only_the_latest_owner_at_the_latest_site_sends_rounds():
    known = copy(generation=5, owner_generation=20)
    rules.check_sender(known, Sender(generation=5, owner_generation=20), None)
    rules.check_sender(known, Sender(generation=6, owner_generation=1), None)
    for record, sender, site, text in (
        (known, Sender(generation=5, owner_generation=19), None, "a later owner"),
        (known, Sender(generation=4, owner_generation=99), None, "changed sites"),
        (known, Sender(generation=5, owner_generation=20), primary("p", 7), "changed sites"),
        (copy(locked="promoted"), Sender(), None, "locked: promoted"),
    ):
        with pytest.raises(VmConflictError, match=text):
            rules.check_sender(record, sender, site)


@pytest.mark.parametrize(
    ("before", "site", "after"),
    [
        ("", None, ""),
        ("", "p", ""),
        ("", "third", ""),
        ("", "", locks.ARRIVED),
        (locks.ARRIVED, "p", ""),
        (locks.ARRIVED, "third", locks.ARRIVED),
        (locks.ARRIVED, "", locks.ARRIVED),
    ],
)
def test_only_its_end_lifts_the_lock_of_a_promotion(before, site, after):
    passed_on = primary("third", 7).model_copy(update={"is_passed_on": True})
    locked = copy(locked=locks.during_arrival(copy(locked=before)))
    assert locks.after_offer(locked, Sender(generation=7), passed_on) == locked
    record = None if site is None else primary(site, 7)
    ended = locks.after_arrival(locked, record)
    assert ended.locked == after
    assert locks.after_arrival(ended, record) == ended, "a rollback repeats it"


def test_only_a_site_that_the_sender_has_named_follows_it(monkeypatch):
    monkeypatch.setattr(succession, "root_hashes", lambda trust: trust.roots)

    def admits(roots, generation, *copies):
        caller = Pairing(name="dr", id="dr", trust=PartnerTrust(roots=roots))
        return succession.may_send(caller, generation, copies)

    moved = copy(ended_at=1, ending=Ending(reason="moved", generation=5, authorities=("ca",)))
    assert admits(("ca",), 5, moved)
    assert not any(admits(roots, 5, moved) for roots in ((), ("other",), ("other", "ca")))
    assert not admits(("ca",), 5, copy(ended_at=1, ending=Ending(reason="deleted")))
    assert not admits(("ca",), 9, moved, copy(pairing="later", generation=7))
    with pytest.raises(VmConflictError, match="has changed sites"):
        rules.check_sender(moved, Sender(), None)

    of_lost_site = copy(other_holders=("ca",))
    assert admits(("ca",), 5, of_lost_site)
    assert not admits(("ca",), 0, of_lost_site)
    assert not admits(("other",), 5, of_lost_site)
    # No newcomer shuts out a site that still sends, and one that has ended displaces nobody.
    assert admits((), 0, copy(pairing="dr"), copy(generation=5))
    assert not admits((), 9, copy(pairing="dr", ended_at=1), copy(generation=5))


def test_a_copy_needs_grants_except_for_what_its_vm_had_here():
    held, partner = copy(name="shop_db", networks={"nic": "lan"}), pairing(projects=["default"])
    why, is_fault = rules.missing_grant(partner, held, None)
    assert ("--projects default,shop --networks lan`" in why, is_fault) == (True, True)
    for warned in (pairing(), pairing(projects=["shop"])):
        why, is_fault = rules.missing_grant(warned, held, None)
        assert ("network lan" in why, is_fault) == (True, False)
    leaving = primary("p").model_copy(update={"seed_until": 1.0})
    assert not rules.missing_grant(partner, held, leaving).why
    mapped = held.model_copy(update={"policy": Policy(**POLICY, network_map={"lan": "dr-lan"})})
    assert not rules.missing_grant(
        pairing(projects=["shop"], networks=["dr-lan"]), mapped, None
    ).why
    for site, lacks in (("p", False), ("third", True)):
        former = {"pairing": site, "name": "shop_old", "nics": [{"id": "nic"}]}
        record = primary(site).model_copy(update={"former": former})
        assert bool(rules.missing_grant(partner, held, record).why) == lacks


def test_a_third_site_cannot_claim_a_vm_whose_id_it_knows():
    theirs = {"third/v": copy(pairing="third")}
    for record in (None, primary("third")):
        with pytest.raises(VmConflictError, match="from a third site"):
            rules.check_uncontested(pairing(), "v", record, theirs)
        rules.check_uncontested(pairing(), "v", record, {"p/v": copy()})
        rules.check_uncontested(
            pairing(), "v", record, {"third/v": copy(pairing="third", discarded=True)}
        )
    rules.check_uncontested(pairing(), "v", primary("p"), theirs)
    rules.check_sender(copy(), Sender(), primary("third", 7))


def test_a_vm_that_a_third_site_runs_is_taken_only_once_that_site_has_given_it_away():
    third, ours = Pairing(name="third", id="third"), primary("third")
    with pytest.raises(VmConflictError, match="a third site runs the VM"):
        rules.check_not_elsewhere(pairing(), ours, [pairing(), third])
    rules.check_not_elsewhere(third, ours, [third])
    rules.check_not_elsewhere(pairing(), ours, [third.model_copy(update={"state": "revoked"})])

    passed_on = core.heard(ours, "third", core.claim_for(primary("fourth", 6), "us"), 0)
    rules.check_not_elsewhere(pairing(), passed_on, [third])
    back = core.heard(passed_on, "third", core.claim_for(primary("", 7), "us"), 0)
    with pytest.raises(VmConflictError, match="a third site runs the VM"):
        rules.check_not_elsewhere(pairing(), back, [third])


def test_a_generation_cannot_be_pushed_to_its_limit():
    now = 1.8e9
    furthest = int(now + rules.GENERATION_LEAD_SECONDS) * 1000
    rules.check_generation(furthest, None, now)
    rules.check_generation(furthest + 1, primary("", furthest), now)
    with pytest.raises(VmError, match="ten years"):
        rules.check_generation(furthest + 10**6, primary("", furthest), now)


def test_holders_together_never_get_more_than_the_storage_limit():
    places, use = ["a", "b", "c"], StorageUse(used={"a": 100, "b": 300, "lost": 900})
    for place in places:
        most = rules.allowance(pairing(), use, place, places)
        use = use.model_copy(update={"claimed": use.claimed | {place: most}})
    assert use.claimed == {"a": 300, "b": 500, "c": 200}
    with pytest.raises(VmCapacityError, match="other nodes have reserved"):
        rules.allowance(pairing(), use, "d", [*places, "d"])
    with pytest.raises(VmCapacityError, match="400 bytes of 400 bytes is used"):
        rules.allowance(pairing(storage_bytes=400), use, "a", places)


def test_a_round_leaves_room_for_a_new_place_unless_it_may_need_it():
    assert rules.allowance(pairing(), StorageUse(), "a", ["a"], 600) == 1000
    use = StorageUse(claimed={"a": rules.allowance(pairing(), StorageUse(), "a", ["a"], 100)})
    assert rules.allowance(pairing(), use, "b", ["a", "b"], 400) == 500


def test_a_copy_goes_to_its_mapped_pool_and_beside_its_project_while_it_fits():
    def room(local, ssd):
        pools = {"local": local, "ssd": ssd, "private": 10**9}
        found = [PoolRoom(name=one, holds_copies=True, free_bytes=n) for one, n in pools.items()]
        return Room(pools=(*found, PoolRoom(name="ceph", holds_copies=False)))

    def place(target, size_bytes, existing=(), memory_bytes=0):
        policy = POLICY | {"pool_map": {"fast": target}}
        offer = Offer(
            **OFFER | {"policy": policy}, size_bytes=size_bytes, memory_bytes=memory_bytes
        )
        free = {"a": Amount(64, 8), "b": Amount(32, 8)}
        rooms = {A: room(50, 10), B: room(90, 5)}
        return choose_place(pairing(pools=("local", "ssd", "ceph")), offer, rooms, existing, free)

    assert place("ssd", 1) == (A, "ssd")
    assert place("ceph", 1) == (B, "local")
    assert place("local", 40, [copy()]) == (A, "local")
    assert place("local", 60, [copy()]) == (B, "local")
    assert place("local", 1, [], memory_bytes=40) == (A, "local")
    assert place("local", 1, [copy(memory_bytes=40)], memory_bytes=24) == (A, "local")
    assert place("local", 1, [copy(memory_bytes=40)], memory_bytes=25) == (B, "local")
    assert place("local", 1, [copy(memory_bytes=40, locked="x")], memory_bytes=25) == (A, "local")


def test_a_shortage_names_the_vms_that_would_start_on_no_node():
    free = {"a": Amount(64, 8), "b": Amount(32, 2)}
    db, web = (copy(name=name, memory_bytes=n, runs=True) for name, n in (("db", 60), ("web", 30)))
    assert not shortage([web, db, copy(name="stopped", memory_bytes=99)], free)
    assert shortage([db, web, copy(name="app", memory_bytes=5, runs=True)], free) == (
        "they need 95 bytes of memory and 0 vCPUs, its nodes have 96 bytes of memory and 10 vCPUs "
        "free, and no node would have room for app"
    )
    assert shortage([db, web.model_copy(update={"cpus": 3})], free).endswith("room for web")


def test_a_clock_that_differs_is_named():
    assert not rules.clock_problem("dr", 3)
    assert rules.clock_problem("dr", -7200).startswith("the clock of dr is 7200 s behind")
