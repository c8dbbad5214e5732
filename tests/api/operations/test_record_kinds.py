"""What the rule of each kind of cluster record does in a backup and in a restore."""

import re
import shlex

import pytest

from novacron.api.logins.records import (
    CREDENTIALS,
    DIRECTORIES,
    LOGINS,
    PROVIDERS,
    Credentials,
    Directory,
    Provider,
)
from novacron.api.operations.record_kinds import MODULES, record_kinds
from novacron.cli.parser import build_parser, with_action
from novacron.cluster.collections.collection import BOOKKEEPING, Collection, SharedRecord
from novacron.cluster.state import backup_file
from novacron.cluster.state.backup_file import Backup
from novacron.monitoring.alerts.records import RECEIVERS, ReceiverRecord
from novacron.orchestration.backups.records import (
    MEMBER_SCHEDULES,
    SCHEDULES,
    TARGETS,
    Schedule,
    Target,
)
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.frame.records.projects import DELETIONS, PROJECTS, Deletion, Project
from novacron.orchestration.imports.sources.records import IMPORTS, SOURCES, Import, Source
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.sites.copies.bounds import MAX_KEEP_SECONDS
from novacron.orchestration.sites.copies.records import Policy
from novacron.orchestration.sites.protection.records import PROTECTIONS, Protection
from novacron.orchestration.storage.ceph.pools import CEPH_POOLS, CephPool
from novacron.vm.backups.location import Location
from novacron.vm.storage.rbd.settings import CephSettings
from tests.architecture.tree import ROOT

SECRET = "hush"
NIGHTLY = Schedule(
    name="nightly", target="vault", vms=None, at="02:00", time_zone="UTC", since=0, keep_last=1
)


def plan_of(saved, live=()):
    return record_kinds().plan(dict(saved), dict(live), {"tokens": True, "people": True}, now=9)


def parsed(command):
    return build_parser().parse_args(with_action(shlex.split(command)[1:]))


def records_with_secrets():
    def target(name, url, **secrets):
        location = Location(url=url, password=SECRET, **secrets)
        return TARGETS.put(name, Target(name=name, location=location))

    source = {"user": "root", "host": "::1", "port": 22, "host_key": "", "created_at": 0}
    claims = {"scopes": "openid email", "name_claim": "sub", "groups_claim": "groups"}
    provider = Provider(
        issuer="https://id.test",
        client_id="nc",
        client_secret=SECRET,
        label="Our login",
        proxy=f"http://me:{SECRET}@proxy.test",
        **claims,
    )
    ceph = CephSettings(rbd_pool="vms", user="nc", key=SECRET, options={})
    mail = ReceiverRecord(kind="mail", server="mx:25", to=("a@b.test",), sealed=SECRET)
    return dict(
        [
            target("vault", "/mnt/our backups"),
            target("s3", "s3:https://s3.test/b", s3_access_key_id=SECRET, s3_secret_key=SECRET),
            target("ssh", "sftp:me@host.test:/b", ssh_key=SECRET),
            RECEIVERS.put("chat", ReceiverRecord(kind="webhook", server=SECRET, sealed=SECRET)),
            RECEIVERS.put("ops", mail),
            SOURCES.put("old", Source(name="old", kind="esxi", sealed=SECRET, **source)),
            CEPH_POOLS.put("fast", CephPool(settings=ceph)),
            CEPH_POOLS.put("removed", CephPool(settings=None)),
            PROVIDERS.put("oidc", provider),
            DIRECTORIES.put(
                "ldap",
                Directory(
                    servers=("ldaps://dc1",),
                    bind_user="svc@corp",
                    bind_password=SECRET,
                    base="OU=Our staff",
                    ca_certificate="PEM",
                    recheck_seconds=30,
                ),
            ),
            CREDENTIALS.put("ada", Credentials(password_hash=SECRET)),
            (LOGINS.prefix + SECRET, b"{}"),
            (f"c/later.secret/{SECRET}", SECRET.encode()),
        ]
    )


def test_every_module_that_declares_a_collection_is_listed():
    declaration = re.compile(
        r'^\w+(?:: [^=]+)? = \w+\(\s*f?"[^"]+",\s+\w+,\s+(?:BOOKKEEPING|TRANSIENT|Saved|Omitted)|= \w*Collection\(',
        re.MULTILINE,
    )
    declaring = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts)
        for path in (ROOT / "novacron").rglob("*.py")
        if "collections.collection import" in (text := path.read_text())
        and declaration.search(text)
    }
    assert declaring == set(MODULES)


def test_a_collection_with_secrets_cannot_be_saved():
    with pytest.raises(ValueError, match="holds secrets"):
        Collection("keys.secret", SharedRecord, BOOKKEEPING)


def test_a_backup_names_what_it_lacks_without_a_secret():
    live = records_with_secrets()
    records, omitted = record_kinds().split(live)
    backup = backup_file.decode(backup_file.encode(Backup("", 1.0, "", records, omitted)))
    assert not backup.records
    assert SECRET not in repr(backup)
    lacking = record_kinds().lacking(backup, {})
    assert [one["kind"] for one in lacking] == [
        *["backup-targets"] * 3,
        *["alert-receivers"] * 2,
        *("sources", "ceph-pools", "providers", "directories", "credentials", "later"),
    ]
    assert parsed(lacking[0]["command"]).location == "/mnt/our backups"
    for one in lacking[:-1]:
        parsed(one["command"])
    del live[TARGETS.prefix + "s3"]
    assert [one["text"] for one in record_kinds().lacking(backup, live)] == ["backup target s3"]


def test_the_file_of_an_earlier_release_lacks_every_kind_with_secrets():
    lacking = record_kinds().lacking(Backup("", 1.0, "", {}), records_with_secrets())
    assert [one["kind"] for one in lacking] == [
        *("alert-receivers", "backup-targets", "ceph-pools", "credentials", "member-tokens"),
        *("providers", "sources"),
    ]
    assert all(one["command"] for one in lacking)


def test_a_schedule_returns_paused_and_a_present_one_stays():
    saved = [SCHEDULES.put("nightly", NIGHTLY)]
    plan = plan_of(saved)
    [(key, value)] = plan.puts
    assert SCHEDULES.decode(value) == NIGHTLY.model_copy(update={"paused": True})
    assert b'"keep_last":0' in value, "a release that ignores the pause deletes nothing"
    assert "deletes backups by --keep-last 1" in plan.notes[key]["text"]
    assert plan.notes[key]["command"] == "novacron backup schedule resume nightly"
    assert not plan_of(saved, saved).puts


@pytest.mark.parametrize("was_deleted", [False, True])
def test_a_members_schedule_returns_paused_unless_its_project_was_deleted(was_deleted):
    own = {"name": "shop_nightly", "by_members": True, "project_created_at": 5.0}
    schedule = MEMBER_SCHEDULES.put("shop_nightly", NIGHTLY.model_copy(update=own))
    live = [DELETIONS.put("shop", Deletion(at=6))] * was_deleted
    plan = plan_of([schedule, PROJECTS.put("shop", Project(created_at=5))], live)
    if was_deleted:
        assert schedule.key not in dict(plan.puts)
        assert "backup schedule shop_nightly: it ended with its project" in plan.skipped
    else:
        assert MEMBER_SCHEDULES.decode(dict(plan.puts)[schedule.key]).paused


def test_a_protection_returns_without_shortening_any_history():
    policy = Policy(every_seconds=60, keep_seconds=3600)
    protection = Protection(name="prod", pairing="p", tags=("prod",), policy=policy, created_at=0)
    live = [PAIRINGS.put("dr", Pairing(name="dr", id="p"))]
    plan = plan_of([PROTECTIONS.put(protection.key, protection)], live)
    [(key, value)] = plan.puts
    assert PROTECTIONS.decode(value).policy == Policy(
        every_seconds=60, keep_seconds=MAX_KEEP_SECONDS
    )
    assert plan.notes[key]["command"] == "novacron site protect --name prod --to dr --keep 3600s"
    parsed(plan.notes[key]["command"])


def test_a_protection_returns_only_for_what_no_other_has_got_since():
    def protection(name, pairing="p", **covered):
        policy = Policy(every_seconds=60, keep_seconds=3600)
        made = Protection(name=name, pairing=pairing, policy=policy, created_at=0, **covered)
        return PROTECTIONS.put(made.key, made)

    saved = [
        protection("old", vms={"1": "db", "2": "web"}, tags=("prod", "test")),
        protection("replaced", tags=("gold",)),
    ]
    live = [
        protection("new", vms={"1": "db"}, tags=("prod", "gold")),
        protection("far", "q", vms={"2": "web"}),
    ]
    plan = plan_of(saved, live)
    [restored] = (PROTECTIONS.decode(value) for _, value in plan.puts)
    assert (restored.vms, restored.tags) == ({"2": "web"}, ("test",))
    skipped = [one.partition(" in ")[0] for one in plan.skipped]
    assert skipped == ["VM db", "tag prod", "tag gold"]


def test_a_restored_import_deletes_no_vm_and_starts_no_original():
    names = ("source", "origin", "source_id", "source_name", "vm_name", "node", "node_name")
    copying = Import(vm_id="1", state="copying", restarts=True, **dict.fromkeys(names, "db"))
    trial = copying.model_copy(update={"state": "trial", "expires_at": 1.0})
    [(_, value)] = plan_of([IMPORTS.put("1", trial)]).puts
    assert IMPORTS.decode(value).expires_at is None
    saved = [IMPORTS.put("db", copying)]
    plan = plan_of(saved)
    assert (plan.puts, len(plan.skipped)) == ([], 1)
    vm = VMS.put("1", VmRecord(name="db", node="a", node_name="a", spec={}))
    assert plan_of(saved, [vm]).puts == saved


def test_a_record_that_its_rule_cannot_read_is_skipped_and_named():
    plan = plan_of([(SCHEDULES.prefix + "nightly", b"{}")])
    assert not plan.puts
    assert plan.skipped == ["record nightly of the backup-schedules: this release cannot read it"]


def test_a_kind_of_another_release_returns_unless_it_grants_access():
    plan = plan_of([("c/later/a", b"1"), ("c/trust/later/a", b"1")])
    assert [key for key, _ in plan.puts] == list(plan.notes) == ["c/later/a"]
