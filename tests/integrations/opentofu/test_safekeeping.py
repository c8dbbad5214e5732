"""Backup schedules and site protections, with real OpenTofu, a target and a second site.

One node serves until the last test, which needs three. The release set has three from the start.
"""

import re
import shlex

import pytest

from bench.harness import ROOT
from bench.processes import free_port
from tests.host import manual
from tests.integrations.opentofu.cluster import POOL, PROJECT, Node
from tests.prerequisites import unavailable
from tests.sampling import EVERY, soak_only
from tests.vm.backups.repositories import PASSWORD, RESTIC, quick_repository
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

SIZE = 3 if EVERY else 1
SETTINGS = {"sites.port": "0"}
SCHEDULE, PROTECTION = "novacron_backup_schedule.it", "novacron_site_protection.it"


def resource(address, attributes):
    kind, name = address.split(".")
    return f'resource "{kind}" "{name}" {{\n' + attributes.replace("; ", "\n") + "\n}\n"


def schedule(attributes):
    return resource(SCHEDULE, attributes)


def protection(attributes):
    return resource(PROTECTION, f'site = "dr"; {attributes}')


def has(found, **wanted):
    assert {key: found[key] for key in wanted} == wanted


def schedules(cluster):
    return {one["name"]: one for one in cluster.first.ask("backup-schedules")["schedules"]}


def protections(cluster):
    return {one["name"]: one for one in cluster.first.ask("site-status")["protections"]}


def create_vm(cluster, name, *options):
    """Return its id. It is on the first node, which the provider asks."""
    place = "--node", cluster.first.name
    size = "--disk", "1M", "--memory", "64M"
    cluster.first.run("vm", "create", name, *size, *place, "--no-start", *options)
    return cluster.first.ask(f"vms/{name}")["id"]


@pytest.fixture(scope="module")
def ids(cluster):
    """The VMs that all tests may cover, and the backup target."""
    if RESTIC is None:
        unavailable("restic is not installed")
    (password := cluster.root / "password").write_text(PASSWORD)
    vault = str(quick_repository(cluster.root / "vault"))
    cluster.first.run("backup", "target", "add", "vault", vault, "--password-file", str(password))
    assert cluster.member_token  # It comes with its project.
    return {
        "db": create_vm(cluster, "db"),
        "web": create_vm(cluster, "web", "--tag", "prod"),
        "shop_cart": create_vm(cluster, "shop_cart"),
    }


@pytest.fixture(scope="module")
def dr(cluster, ids):
    port = str(free_port())
    settings = {
        "system.name": "dr-1",
        "sites.port": port,
        "dwcp.ass.port": str(free_port()),
        "vm.reserved_disk_bytes": "0",
        "boot.health.failures": "100",
        "api.request_timeout": "120",
    }
    node = Node(cluster.root, "dr-1", **settings)
    try:
        node.run("pki", "init")
        node.start()
        grants = "--storage", "1G", "--may-start", "--networks", "user"
        said = node.run("site", "add", "main", *grants, "--advertise", f"127.0.0.1:{port}")
        (token := cluster.root / "invitation").write_text(re.findall(r"ncp_\S+", said)[0])
        cluster.first.run("site", "join", "dr", str(token), *grants)
        wait_until(lambda: cluster.first.ask("site-status")["sites"][0]["reachable"], "the link")
        yield node
    finally:
        node.power_off()


@pytest.fixture(autouse=True)
def nothing_left(cluster):
    """So that one failure does not fail the later tests."""
    yield
    for name, one in schedules(cluster).items():
        members = ["--by-members"] if one["by_members"] else []
        cluster.first.run("backup", "schedule", name, "--delete", *members)
    for name in protections(cluster):
        cluster.first.run("site", "unprotect", "--name", name, "--from", "dr")


def test_a_schedule_is_created_changed_imported_and_destroyed(cluster, ids, tofu):
    first = """name = "Weekly"; vms = ["DB", "shop_cart"]; tags = ["Prod"]; at = "2:30pm"
        days = ["sat-sun"]; time_zone = "asia/tokyo"; verify = "Weekly"; paused = true
        keep_last = 1; keep_daily = 2; keep_weekly = 3; keep_monthly = 4"""
    tofu.apply(schedule(first))
    saved = schedules(cluster)["weekly"]
    has(saved, vms=["db", "shop_cart"], tags=["prod"], at="14:30", days=["sat", "sun"])
    has(saved, target="vault", time_zone="Asia/Tokyo", verify="weekly", paused=True)
    has(saved, keep_last=1, keep_daily=2, keep_weekly=3, keep_monthly=4, by_members=False)
    respelled = f"""name = "weekly"; project = "default"; target = "Vault"; by_members = false
        vms = ["{ids["db"]}", "Shop_Cart"]; tags = ["prod"]; at = "14:30"
        days = ["Sunday", "sat"]; time_zone = "Asia/Tokyo"; verify = "weekly"; paused = true
        keep_last = 1; keep_daily = 2; keep_weekly = 3; keep_monthly = 4"""
    tofu.assert_empty_plan(schedule(respelled))

    tofu.run("state rm", SCHEDULE)
    assert "tofu import novacron_backup_schedule.NAME weekly" in tofu.fails(command="plan")
    tofu.import_(SCHEDULE, "weekly")

    assert "1 changed" in tofu.apply(schedule('name = "weekly"; all = true; at = "3"'))
    saved = schedules(cluster)["weekly"]
    has(saved, all=True, vms=[], tags=[], at="03:00", days=[], verify="never", paused=False)
    has(saved, keep_last=0, keep_daily=0, keep_weekly=0, keep_monthly=0, time_zone="Asia/Tokyo")

    cluster.first.run("backup", "schedule", "pause", "weekly")
    assert "1 changed" in tofu.apply()
    assert not schedules(cluster)["weekly"]["paused"]
    cluster.first.run("backup", "schedule", "weekly", "--delete")
    assert "1 added" in tofu.apply()
    assert "db loses its backups by schedule weekly" in tofu.destroy()
    assert not schedules(cluster)


def test_members_have_schedules_of_their_own(cluster, ids, tofu, member_tofu):
    own = 'name = "own"; vms = ["cart"]; at = "01:00"; keep_last = 3'
    assert "allows delete-backups" in " ".join(member_tofu.apply(schedule(own)).split())
    has(schedules(cluster)["shop_own"], by_members=True, vms=["shop_cart"])
    own = own.replace('"cart"', f'"{ids["shop_cart"]}"') + "; paused = true"
    assert "1 changed" in member_tofu.apply(schedule(own))
    has(schedules(cluster)["shop_own"], paused=True, vms=["shop_cart"])

    # An administrator's schedule would take its place.
    assert "shop_own exists already" in tofu.fails(schedule(f'{own}; project = "{PROJECT}"'))
    tofu.import_(SCHEDULE, "shop_own")
    member_tofu.destroy()
    assert not schedules(cluster)
    assert "not an administrator's" in member_tofu.fails(schedule(f"{own}; by_members = false"))


@soak_only
def test_the_two_namesakes_of_the_default_project_stay_apart(cluster, ids, tofu):
    theirs = resource(f"{SCHEDULE}s", 'name = "x"; all = true; at = "1"; by_members = true')
    cluster.first.run("backup", "schedule", "x", "--all", "--at", "1", "--by-members")
    tofu.write(theirs)
    tofu.import_(f"{SCHEDULE}s", "default_x")
    tofu.apply(schedule('name = "x"; all = true; at = "2"') + theirs)
    cluster.first.run("backup", "schedule", "x", "--delete")
    assert "1 destroyed" in tofu.apply(theirs, "-refresh=false")
    assert schedules(cluster).keys() == {"default_x"}


def test_a_protection_is_created_changed_imported_and_destroyed(cluster, ids, dr, tofu):
    first = f"""name = "Main"; vms = ["db"]; tags = ["Prod"]; every = "90m"; keep = "48h"
        limit = "8Mbit"; map_pool = {{ {POOL} = "local" }}; map_network = {{ Lan = "user" }}"""
    tofu.apply(protection(first))
    saved = protections(cluster)["main"]
    has(saved, vms=["db"], tags=["prod"], project=None, every_seconds=5400, keep_seconds=172_800)
    has(saved, limit_bits_per_second=8e6, pool_map={POOL: "local"}, network_map={"lan": "user"})
    respelled = f"""name = "main"; vms = ["{ids["db"]}"]; tags = ["prod"]; every = "1h30m"
        keep = "2d"; limit = "1M"; map_pool = {{ {POOL} = "local" }}
        map_network = {{ default_lan = "user" }}"""
    tofu.assert_empty_plan(protection(respelled))

    tofu.run("state rm", PROTECTION)
    assert "tofu import novacron_site_protection.NAME dr/main" in tofu.fails(command="plan")
    tofu.import_(PROTECTION, "dr/main")

    def held():
        return {one["name"]: one for one in dr.ask("site-status")["held"] if one["rounds"]}

    wait_until(lambda: held().keys() >= {"db", "web"}, "the first copies", every=0.5)
    said = tofu.apply(protection('name = "main"; vms = ["db"]'))
    assert "1 changed" in said
    assert "- web loses" in said.partition("What it takes to change protection dr/main")[2]
    saved = protections(cluster)["main"]
    has(saved, vms=["db"], tags=[], every_seconds=300, keep_seconds=86_400)
    has(saved, limit_bits_per_second=0, pool_map={}, network_map={})

    cluster.first.run("site", "protect", "--name", "main", "--to", "dr", "--every", "1h")
    assert "1 changed" in tofu.apply()
    has(protections(cluster)["main"], every_seconds=300)

    assert "will expire" in tofu.destroy()
    assert not protections(cluster)
    wait_until(lambda: held()["db"]["state"] == "ended", "the end of the rounds", every=0.5)
    assert held().keys() >= {"db", "web"}


@soak_only
def test_the_project_of_a_protection(cluster, dr, new_workspace, member_tofu):
    tofu = new_workspace(NOVACRON_PROJECT=PROJECT)
    named = protection('name = "shop"; vms = ["cart"]')
    tofu.apply(named)
    tofu.run("state rm", PROTECTION)
    tofu.import_(PROTECTION, "dr/shop")
    tagged = 'name = "shop"; vms = ["shop_cart"]; tags = ["prod"]'
    tofu.apply(protection(tagged))
    has(protections(cluster)["shop"], project=PROJECT, vms=["shop_cart"])
    del tofu.variables["NOVACRON_PROJECT"]
    assert "1 changed" in tofu.apply()
    has(protections(cluster)["shop"], project=None, vms=["shop_cart"])
    assert "code api.forbidden" in member_tofu.fails(named)


def test_a_protection_takes_nothing_from_another(cluster, dr, tofu):
    cluster.first.run("site", "protect", "db", "--to", "dr", "--name", "by-hand")
    wrong = schedule('name = "mine"; vms = ["bd"]; at = "1"')
    said = tofu.fails(protection('name = "mine"; vms = ["db"]') + wrong, "plan")
    assert "protection by-hand has the VM db" in said
    assert "Cannot create backup schedule mine" in said


def test_generated_configurations_are_valid_and_plan_nothing(cluster, dr, tofu):
    cluster.first.run("site", "protect", "db", "--to", "dr", "--name", "found")
    cluster.first.run("backup", "schedule", "found", "--vm", "db", "--at", "1")
    block = 'import {{\nprovider = novacron\nto = {}\nid = "{}"\n}}\n'
    tofu.write(block.format(SCHEDULE, "found") + block.format(PROTECTION, "dr/found"))
    assert "2 to import, 0 to add, 0 to change" in tofu.run("plan", "-generate-config-out=new.tf")


def test_a_vm_of_the_same_plan_may_be_covered_by_its_name_or_id(cluster, dr, tofu):
    vm = 'name = "fresh"; memory = "64M"; state = "stopped"; disk {; name = "root"; size = "1M"; }'
    by_name = schedule('name = "fresh"; vms = [novacron_vm.it.name]; at = "1"')
    by_id = protection('name = "fresh"; vms = [novacron_vm.it.id]')
    planned = tofu.plan(resource("novacron_vm.it", vm) + by_name + by_id)
    assert [*planned.values()] == ["create"] * 3


def test_what_is_wrong_is_refused_by_the_plan(tofu):
    said = tofu.fails(
        schedule('name = "shop_a"; project = "blog"; at = "25:00"; days = ["x"]; keep_last = -1')
        + protection('name = "a b"; every = "8d"; keep = "367d"; limit = "fast"'),
        "plan",
    )
    for text in (
        *("either all VMs or some", "of another project", "Invalid time of day", "Invalid weekday"),
        *("between 0 and 10000", "covers nothing", "Invalid name", "Invalid interval"),
        *("Invalid history", "Invalid rate"),
    ):
        assert text in said


def test_the_guide_runs_as_printed(cluster, dr, tofu):
    configuration = ""
    for block in manual.blocks((ROOT / "docs/guide/opentofu-backups.md").read_text()):
        if block.language == "hcl":
            tofu.write(configuration := configuration + block.text)
        if block.heading == "Import what exists":
            tofu.assert_empty_plan()
            (tofu.folder / "terraform.tfstate").unlink()
        for step in re.split(r"(?m)^\$ tofu ", block.text)[1:]:
            command, *lines = step.splitlines()
            printed = tofu.run(*shlex.split(command)).splitlines()
            assert {*lines} - {"…"} <= {*printed}
    has(schedules(cluster)["nightly"], vms=["db"], days=["mon", "tue", "wed", "thu", "fri"])
    has(protections(cluster)["prod"], vms=["db"], every_seconds=900)


def test_both_follow_their_vms_and_outlast_a_node(cluster, dr, tofu):
    def both(vm, more=""):
        vms = f'name = "follows"; vms = [{vm}]'
        # Paused, or a backup at that time of day would be in the way.
        return schedule(f'{vms}; at = "1"; paused = true; {more}') + protection(vms)

    def covered():
        return [[*found(cluster)["follows"]["vms_by_id"]] for found in (schedules, protections)]

    def has_first_copy():
        copied = [one["name"] for one in dr.ask("site-status")["held"] if one["rounds"]]
        return "mail" in copied and not cluster.first.ask("tasks?state=active")["tasks"]

    old = create_vm(cluster, "mail")
    tofu.apply(both('"mail"'))
    # The first copy to the other site holds the VM, and a rename does not wait for it.
    wait_until(has_first_copy, "the first copy", every=0.5)
    cluster.first.run("vm", "rename", "mail", "post")
    tofu.assert_empty_plan()
    assert "0 added, 1 changed" in tofu.apply(both('"mail"', "keep_last = 1"))
    assert covered() == [[old], [old]]
    tofu.assert_empty_plan(both('"post"', "keep_last = 1"))

    new = create_vm(cluster, "mail")
    assert "0 added, 2 changed" in tofu.apply(both('"mail"', "keep_last = 1"))
    assert covered() == [[new], [new]]

    # This id is unknown until the apply, like that of a VM in the same configuration.
    source = f'resource "terraform_data" "vm" {{ input = "{old}" }}\n'
    tofu.apply(source + both("terraform_data.vm.output"))
    assert covered() == [[old], [old]]

    # The others answer for the node that has the VM. It stays off, so this test is the last.
    cluster.grow()
    other = cluster.nodes[1]

    def is_known():
        listed = (
            other.ask("backup-schedules")["schedules"] + other.ask("site-status")["protections"]
        )
        other.ask("cluster/vms")
        return [one["vms_by_id"] for one in listed] == [{old: "post"}] * 2

    wait_until(is_known, "the other node's records", every=0.5)
    cluster.first.power_off()
    cluster.first = other
    tofu.variables |= cluster.variables(cluster.admin_token)
    tofu.assert_empty_plan()
