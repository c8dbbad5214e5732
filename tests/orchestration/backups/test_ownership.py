"""Which project a backup belongs to."""

import json

import pytest

from novacron.orchestration.backups import core
from novacron.orchestration.backups.ownership import Owners, gifts_of, with_gifts
from novacron.orchestration.backups.records import Schedule
from novacron.orchestration.frame.records.projects import Project
from novacron.vm.backups.index import Backup, Index

PROJECTS = {
    "lab": Project(created_at=100, first_id="new-lab"),
    "store": Project(created_at=100, first_id="old-shop"),
}


def backup(name, at=200, project_id="", cluster="here", vm_id="gone"):
    return Backup(f"b{at}", vm_id, name, at, {}, cluster=cluster, project_id=project_id)


def owners(gifts=None):
    return Owners(PROJECTS, gifts or {}, "here", {"arrived": "lab_web"}.get)


@pytest.mark.parametrize(
    ("made", "owner"),
    [
        (backup("lab_web", 50, "new-lab"), "lab"),  # by a clock that was behind
        (backup("lab_web", 200, "old-lab"), None),  # by one that was ahead
        (backup("lab_web", 200, "old-lab", vm_id="arrived"), None),
        (backup("shop_web", 50, "old-shop"), "store"),
        (backup("blog_web", 200, "old-blog"), None),
        (backup("web", 50, cluster="there"), "default"),
        (backup("lab_web", 200, "their-lab", "there"), None),
        (backup("lab_web", 200, "their-lab", "there", "arrived"), "lab"),
        (backup("store_web", 200, "their-store", "there", "arrived"), None),
        # Of earlier releases.
        (backup("lab_web", 100), "lab"),
        (backup("lab_web", 99), None),
        (backup("lab_web", 200, cluster="there"), None),
    ],
)
def test_a_backup_belongs_to_a_project_only_if_that_is_certain(made, owner):
    listing = [{"id": "0", "tags": made.manifest_tags(), "paths": [made.manifest_file]}]
    [stored] = Index(json.dumps(listing).encode()).backups
    shown = owners().attributed(stored)
    assert (owners().owner(stored), shown.is_unowned) == (owner, owner is None)
    assert shown.vm_name == ("store_web" if owner == "store" else made.vm_name)


def test_a_gift_includes_exactly_the_chosen_backups_and_the_last_one_decides():
    backups = [backup("lab_web", at) for at in (1, 2, 3, 4)] + [backup("blog_web", 1.5)]

    def give(old, to, *times):
        gifts = with_gifts(gifts_of(backups, {f"b{at}" for at in times}, to)["gone"], old)
        return gifts, [*map(owners({"gone": gifts}).owner, backups)]

    gifts, found = give(None, "new-lab", 1, 2, 4)
    assert found == ["lab", "lab", None, "lab", None]
    gifts, found = give(gifts, "old-shop", 2, 3)
    assert found == ["lab", "store", "store", "lab", None]
    gifts, found = give(gifts, "deleted-since", 1, 2, 3, 4)
    assert (found, len(gifts.gifts)) == ([None] * 5, 1)


def test_a_schedule_of_members_lets_no_backup_of_an_earlier_project_expire():
    fields = {"target": "vault", "vms": None, "at": "02:00", "time_zone": "UTC", "since": 0}
    schedule = Schedule(name="lab_nightly", keep_last=1, by_members=True, **fields)
    made = (backup("lab_web", 1, "old-lab"), *(backup("lab_web", at) for at in (200, 300)))
    backups = [one._replace(schedule=schedule.name, by_members=True) for one in made]
    expired = core.expired(schedule, [*map(owners().attributed, backups)])
    assert [one.created_at for one in expired] == [200]
