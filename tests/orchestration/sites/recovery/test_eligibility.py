"""Which copies a promotion uses when VMs were deleted, share a name, or have changed sites."""

from __future__ import annotations

from math import inf

import pytest

from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.sites.copies.records import Copy, Ending, Policy
from novacron.orchestration.sites.recovery.eligibility import Knowledge, newest_of_each_vm, sort_out
from novacron.orchestration.sites.recovery.requests import SiteSelection
from novacron.orchestration.sites.recovery.selection import Candidate, select_with_namesakes
from novacron.vm.errors import VmNotFoundError


def copy(id, name="web", first=10, last=20, pairing="main", **more):
    times = {"created_at": first, "oldest_at": last and first, "latest_at": last}
    place = {"holder": "n", "holder_name": "n", "pool": "local"}
    policy = Policy(every_seconds=1, keep_seconds=1)
    return Copy(pairing=pairing, vm_id=id, name=name, policy=policy, **times, **place, **more)


def states(copies, vms=(), at=inf, present=(), taken=()):
    candidates = [Candidate(one.vm_id, one.name) for one in copies]
    request = SiteSelection(vms=vms, all=not vms)
    selected = select_with_namesakes(request, candidates, "copy", taken)
    copies = [one for one in copies if one.vm_id in selected.ids]
    used, others = sort_out(copies, selected, Knowledge({}, {}, at), present)
    assert all(one.id in one.why for one in others)
    found = {one.vm_id: "used" for one in used} | {one.id: one.state for one in others}
    return " ".join(found[one.vm_id] for one in copies)


OLD, NEW, DB = copy("aaaa", ended_at=25), copy("bbbb", first=30, last=40), copy("db01", "db")


@pytest.mark.parametrize(
    ("copies", "options", "expected"),
    [
        ([OLD, DB], {}, "skipped used"),
        ([OLD, DB], {"vms": ["default"]}, "skipped used"),
        ([OLD], {"vms": ["web"]}, "used"),
        ([OLD], {"vms": ["web"], "present": ["web"]}, "skipped"),
        ([OLD, NEW], {}, "skipped used"),
        ([OLD, NEW], {"vms": ["web"]}, "skipped used"),
        ([OLD, NEW], {"vms": ["aaaa"]}, "used"),
        ([OLD, NEW], {"vms": ["aaaa", "bbbb"]}, "failed used"),
        ([OLD, NEW], {"at": 22}, "used skipped"),
        ([OLD, NEW], {"at": 35}, "skipped used"),
        ([OLD, copy("bbbb", first=30, last=40, ended_at=45)], {"vms": ["web"]}, "skipped used"),
        ([copy("aaaa"), NEW, DB], {}, "failed used used"),
        ([copy("aaaa", pairing="third"), NEW, DB], {}, "failed failed used"),
    ],
)
def test_each_name_gets_at_most_one_copy(copies, options, expected):
    assert states(copies, **options) == expected
    assert states(copies[::-1], **options).split() == expected.split()[::-1]


def test_the_name_of_another_vm_is_no_prefix_of_a_copys_id():
    assert states([copy("db01ff")], ["db01"]) == "used"
    with pytest.raises(VmNotFoundError):
        states([copy("db01ff")], ["db01"], taken=["db01"])


def test_the_copy_from_the_latest_site_counts_once_it_has_a_round():
    begun, sent = (copy("aaaa", first=30, last=at, pairing="dr", generation=5) for at in (None, 40))
    assert newest_of_each_vm([OLD, begun], inf) == [OLD]
    assert newest_of_each_vm([sent, OLD], inf) == [sent]
    assert newest_of_each_vm([OLD, sent], 22) == [OLD]


def test_the_offer_of_a_vm_that_has_come_back_does_not_make_its_old_rounds_the_latest():
    back = copy("aaaa", generation=45_000)
    stay = copy("aaaa", first=30, last=40, pairing="dr", generation=5)
    ended = stay.model_copy(update={"ended_at": 45})
    assert newest_of_each_vm([back, ended], inf) == [ended]
    assert newest_of_each_vm([back, stay], 42) == [stay]
    # Both send, as after a promotion of which one has not heard.
    assert newest_of_each_vm([back, stay], inf) == [back]


def test_rounds_from_a_site_that_had_not_heard_of_a_promotion_do_not_win():
    abandoned = copy("aaaa", last=44, ended_at=45)
    promoted = copy("aaaa", first=30, last=40, pairing="dr", generation=28_000)
    assert newest_of_each_vm([abandoned, promoted], inf) == [promoted]
    ahead = promoted.model_copy(update={"generation": 88_000, "clock_offset_seconds": 60})
    assert newest_of_each_vm([abandoned, ahead], inf) == [ahead]
    # The first site is lost and never ends its copy, and the second deletes the VM.
    deleted = promoted.model_copy(update={"ended_at": 45})
    assert newest_of_each_vm([copy("aaaa", generation=5), deleted], inf) == [deleted]


def test_what_this_site_knows_of_a_vm_speaks_against_its_copy():
    def doubt(of=DB, at=inf, **record):
        primary = Primary(generation=5, name="db", since=50, **record)
        return Knowledge({of.vm_id: primary}, {}, at).doubt(of)

    assert doubt() is doubt(OLD) is None  # Its promotion is unfinished.
    assert "deleted at this site" in doubt(has_arrived=True).why
    assert doubt(has_arrived=True, at=40) is doubt(pairing="main") is None
    assert doubt(pairing="third").has_moved
    assert doubt(pairing="main", is_passed_on=True).has_moved
    moved = copy("aaaa", ended_at=25, ending=Ending(reason="moved", site_name="dr"))
    assert doubt(moved, pairing="main") == ("site main has given it to dr", True)
