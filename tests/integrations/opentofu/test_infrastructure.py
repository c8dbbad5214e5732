"""Images, networks, projects, grants and the guide.

The tests share one node, or three in the release set. Those that need several nodes are in
test_three_nodes.py.
"""

import gzip
import hashlib
import re
import shutil
import subprocess
from typing import get_args

import pytest

from bench.harness import ROOT
from bench.lab.netns import run
from novacron import responses
from novacron.orchestration.frame.records.projects import HostAccess, Permission
from novacron.orchestration.networks.requests import CreateNetwork, EditNetwork
from novacron.orchestration.projects.requests import CreateProject, EditProject
from tests import sampling
from tests.guides.comparison import align
from tests.host import manual
from tests.integrations.opentofu.cluster import PROJECT
from tests.integrations.opentofu.infrastructure import (
    assert_imported_unchanged,
    create_vm,
    exists,
    images,
    imports,
    resource,
    trash,
    trash_vm,
)
from tests.integrations.opentofu.lan import LOGIN, ROUTER, WEB, disk, running_lan_cluster
from tests.integrations.opentofu.vm_configurations import block as hcl_block
from tests.integrations.opentofu.vm_configurations import vm
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.slow

RUNNING_CLUSTER = running_lan_cluster
SIZE = 3 if sampling.EVERY else 1
PAGES = ("guide/opentofu.md", "guide/opentofu-projects.md", "reference/opentofu-resources.md")
GUIDE = [block for page in PAGES for block in manual.blocks((ROOT / "docs" / page).read_text())]


def changes(workspace, configuration=None):
    return {to.removeprefix("novacron_"): how for to, how in workspace.plan(configuration).items()}


def sha256(content):
    return hashlib.sha256(content).hexdigest()


def add_user(cluster, name):
    command = cluster.first.command("user", "add", name, "--no-totp")
    run(cluster.first.namespace.command(command), text="correct horse battery\n")


def test_images_come_from_each_origin_and_follow_their_content(cluster, tofu, new_workspace):
    first, second = disk("first"), disk("second")
    cluster.files["/private/app.raw.gz"] = packed = gzip.compress(disk("app"))
    (file := tofu.folder / "tools.raw").write_bytes(first)
    url = f"http://{LOGIN}@{ROUTER}/private/app.raw.gz?key=hush"
    app = resource("image.app", url=f'"{url}"', checksum=f'"{sha256(packed)}"')
    stock = resource("image.stock", catalog='"debian/13"', pool='"team"')
    tools = resource("image.tools", file=f'"{file}"', kind='"Disk"')
    said = tofu.apply(app + stock + tools)
    assert not re.search("s3cret|hush", said)
    found = images(cluster)
    assert (found["tools"]["sha256"], found["stock"]["pool"]) == (sha256(first), "team")
    assert tofu.state()["novacron_image.app"]["source"] == f"{WEB}/private/app.raw.gz"

    # The last of several nodes has no copy of its own.
    other = new_workspace(NOVACRON_ENDPOINTS=cluster.nodes[-1].rest)
    assert "tofu import novacron_image.NAME 'default_tools'" in other.fails(tools)
    unpinned = resource("image.app", url=f'"{url}"')
    assert_imported_unchanged(
        other,
        unpinned + stock + tools,
        image_app="app",
        image_stock=found["stock"]["id"],
        image_tools=sha256(first),
    )

    file.write_bytes(second)
    assert changes(other) == {"image.tools": "replace"}
    cluster.first.run("image", "delete", "stock")
    app = app.replace("hush", "rotated")
    expected = {"image.app": "update", "image.stock": "create", "image.tools": "replace"}
    assert changes(tofu, app + stock + tools) == expected
    tofu.apply()
    assert images(cluster)["tools"]["sha256"] == sha256(second)
    assert images(cluster)["app"]["id"] == found["app"]["id"]

    cluster.first.run("image", "delete", "tools")
    cluster.import_image("tools")
    assert changes(tofu) == {"image.tools": "replace"}
    wrong = app.replace(sha256(packed), sha256(b"other"))
    assert "SHA-256 mismatch" in tofu.fails(wrong + stock + tools)
    assert sorted(tofu.state()) == ["novacron_image.stock", "novacron_image.tools"]
    assert images(cluster)["tools"]["sha256"] == sha256(second)
    file.unlink()
    tofu.destroy()
    assert not {"app", "stock", "tools"} & images(cluster).keys()


def test_networks_of_both_kinds_are_changed_imported_and_destroyed(cluster, tofu, new_workspace):
    gateway = cluster.nodes[-1].name
    inner = {"subnets": '["FD00:30:0::/64", "10.30.0.0/24"]', "gateways": '["10.30.0.254"]'}
    settings = {
        "dns": '["192.0.2.53", "192.0.2.1"]',
        "nat": "true",
        "outside_addresses": '["192.0.2.200"]',
        "default": "true",
        "gateway_node": f'"{gateway}"',
    }
    plain = resource("network.plain", subnets='["10.31.0.0/24"]', encryption='"off"', nat="false")
    office = resource("network.office", bridge='"br0"', trunk='"21-29, 20,10"', nat="false")
    small = resource("network.small", subnets='["10.34.0.0/24"]', mtu=1300)
    tofu.apply(resource("network.inner", **inner, **settings) + plain + office + small)
    found = cluster.first.ask("networks/inner")
    assert found["gateways"] == ["10.30.0.254", "fd00:30::1"]
    assert (found["dns"], found["default"]) == (["192.0.2.53", "192.0.2.1"], True)
    assert found["outside_addresses"] == ["192.0.2.200"]
    wait_until(lambda: cluster.first.ask("networks/inner")["gateway_node"] == gateway, every=0.2)
    assert cluster.first.ask("networks/office")["trunk"] == "10,20-29"

    respelled = {
        "subnets": '["10.30.0.0/24", "fd00:30::/64"]',
        "gateways": '["fd00:30::1", "10.30.0.254"]',
        "encryption": '"on"' if found["encrypted"] else '"off"',
        "name": '"Inner"',
    }
    others = plain + office.replace("21-29, 20,10", "10,20-29") + small
    tofu.assert_empty_plan(resource("network.inner", **respelled, **settings) + others)

    office, small = resource("network.office", bridge='"br0"'), small.replace("1300", "1290")
    cluster.first.run("network", "edit", "plain", "--nat")
    bare = resource("network.inner", **inner) + plain + office + small
    assert changes(tofu, bare) == {
        "network.inner": "update",
        "network.plain": "update",
        "network.office": "update",
        "network.small": "replace",
    }
    tofu.apply()
    assert cluster.first.ask("networks/small")["mtu"] == 1290
    found = cluster.first.ask("networks/inner")
    assert (found["dns"], found["outside_addresses"], found["default"]) == ([], [], False)
    assert not cluster.first.ask("networks/plain")["nat"]

    other = new_workspace()
    assert "It exists already" in other.fails(plain)
    assert_imported_unchanged(
        other,
        bare,
        network_inner="Inner",
        network_plain="default_plain",
        network_office="office",
        network_small="small",
    )
    # Only planned, since not every kernel has VLANs.
    assert changes(other, bare.replace('"br0"', '"br0"\n  vlan = 40')) == {
        "network.office": "replace"
    }
    tofu.destroy()
    assert set(changes(other, bare).values()) == {"create"}


def test_a_project_is_renamed_in_place_with_its_grants(cluster, tofu, new_workspace):
    add_user(cluster, "bob")
    cluster.import_image("shared")
    cluster.first.run("group", "map", "/org/Dev", "--role", "viewer")
    limits = {"vms": 5, "cpus": 0, "memory": '"4096M"', "disk": '"2T"', "description": '"Ü"'}
    rights = {"pools": '["Team"]', "images": '["default_shared"]', "allow": '["all"]'}
    rights["max_cpu_shares"] = "400"

    def grants(role):
        common = {"project": "novacron_project.lab.name", "role": f'"{role}"'}
        user, group = {"user": '"Bob"'}, {"group": '"/org/Dev"'}
        return resource("grant.bob", **user, **common) + resource("grant.dev", **group, **common)

    lab = resource("project.lab", **limits, **rights)
    tofu.apply(lab + grants("viewer"))
    found = cluster.first.ask("projects/lab")
    assert found["quota"] == {"vms": 5, "cpus": 0, "memory_bytes": 2**32, "disk_bytes": 2**41}
    assert (found["pools"], found["images"]) == (["team"], ["shared"])
    assert (found["allows"], found["max_cpu_shares"]) == (sorted(get_args(HostAccess)), 400)
    tofu.assert_empty_plan(lab.replace("4096M", "4G").replace("default_", "") + grants("Viewer"))

    other = new_workspace()
    taken = resource("grant.bob", user='"bob"', project='"lab"', role='"operator"')
    said = other.fails(taken + resource("project.lab"))
    assert "novacron_grant.NAME 'user:bob/lab'" in said
    assert "novacron_project.NAME 'lab'" in said
    ids = {"project_lab": "Lab", "grant_bob": "user:bob/lab"}
    assert_imported_unchanged(
        other, lab + grants("viewer"), **ids, grant_dev=f"group:/org/Dev/{found['id']}"
    )

    cluster.first.run("project", "edit", "lab", "--vms", "9")
    assert set(changes(tofu, lab + grants("operator")).values()) == {"update"}
    tofu.apply()
    assert cluster.first.ask("projects/lab")["quota"]["vms"] == 5

    every = str(list(get_args(Permission))).replace("'", '"')
    renamed = resource("project.lab", name='"works"', allow=every)
    assert changes(tofu, renamed + grants("operator"))["project.lab"] == "update"
    tofu.apply()
    works = cluster.first.ask("projects/works")
    assert (works["id"], works["pools"], works["description"]) == (found["id"], [], "")
    assert (set(works["quota"].values()), works["max_cpu_shares"]) == ({None}, 0)
    assert cluster.first.ask("projects/works/members") == {
        "users": [{"name": "bob", "role": "operator"}],
        "groups": [{"name": "/org/Dev", "role": "operator"}],
    }

    tofu.apply(renamed)
    [group] = cluster.first.ask("groups")["groups"]
    assert (group["role"], group["grants"]) == ("viewer", [])
    assert cluster.first.ask("users/bob")["grants"] == []
    tofu.destroy()
    assert set(changes(other, lab + grants("viewer")).values()) == {"create"}


def test_an_image_purges_only_its_own_trash_and_only_if_told(cluster, tofu):
    _, node_b, node_c = cluster.places
    (file := tofu.folder / "gold.raw").write_bytes(disk("gold"))
    network = resource("network.near", subnets='["10.32.0.0/24"]')
    tofu.apply(resource("image.gold", file='"gold.raw"') + network)
    cluster.import_image("silver")
    create_vm(node_b, "one", "--image", "gold", "--network", "near")
    create_vm(node_c, "two", "--image", "gold")
    create_vm(node_b, "bystander", "--image", "silver", "--network", "near")
    trash_vm(node_b, "one")
    trash_vm(node_b, "bystander")
    before = trash(cluster)
    assert before == ["bystander", "one"]

    file.write_bytes(disk("newer"))
    said = tofu.fails(command="plan")
    assert "Cannot replace image default_gold" in said
    assert f"is in use by two ({node_c.name})" in said
    file.write_bytes(disk("gold"))

    purging = resource("image.gold", file='"gold.raw"', purge_trash="true")
    tofu.apply(purging + network)
    assert f"is in use by two ({node_c.name})" in tofu.fails(command="destroy")
    assert trash(cluster) == before
    assert exists(cluster, "networks/near")

    tofu.apply(resource("image.gold", file='"gold.raw"'))
    trash_vm(node_c, "two")
    said = tofu.fails(command="destroy").partition("Error:")[2]
    for part in f"VM one on {node_b.name}", f"VM two on {node_c.name}", "purge_trash = true":
        assert part in said
    assert "bystander" not in said
    assert trash(cluster) == [*before, "two"]

    tofu.apply(purging)
    renamed = resource("image.gold", name='"golden"', file='"gold.raw"')
    assert "would still purge the trash" in tofu.fails(renamed)
    assert trash(cluster) == [*before, "two"]
    tofu.write(purging)
    said = tofu.destroy().partition("What it takes to delete image")[2]
    assert f"of VM two on {node_c.name}" in said
    assert trash(cluster) == ["bystander"]
    assert "gold" not in images(cluster)
    # Its network is gone. As the manual says, a new one of that name lets it be restored.
    cluster.first.run("network", "create", "near", "--subnet", "10.32.0.0/24")
    [entry] = cluster.ask_all("cluster/trash")["entries"]
    node_b.run("trash", "restore", entry["id"], "--name", "bystander")


def test_a_project_purges_only_its_own_trash_and_only_if_told(cluster, tofu):
    node_a, node_b, node_c = cluster.places
    tofu.apply(resource("project.brief", allow='["user-network"]'))
    for node, name in (node_b, "brief_one"), (node_c, "brief_two"), (node_b, "outsider"):
        create_vm(node, name, "--disk", "16M")
        trash_vm(node, name)
    before = trash(cluster)
    said = tofu.fails(command="destroy").partition("Error:")[2]
    assert f"VM brief_one on {node_b.name}" in said
    assert f"VM brief_two on {node_c.name}" in said
    assert "purge_trash = true" in said
    renamed = resource("project.brief", name='"other"', purge_trash="true")
    assert "not empty: trash of brief_one" in tofu.fails(renamed, "plan")

    tofu.apply(resource("project.brief", purge_trash="true"))
    cluster.import_image("stray", "--project", "brief")
    assert "images brief_stray" in tofu.fails(command="destroy")
    assert trash(cluster) == before
    node_a.run("image", "delete", "brief_stray")
    tofu.destroy()
    assert trash(cluster) == [name for name in before if not name.startswith("brief_")]
    assert "outsider" in trash(cluster)
    assert not exists(cluster, "projects/brief")


def test_a_plan_refuses_what_is_held_unless_its_holders_go_too(cluster, tofu, member_tofu):
    (file := tofu.folder / "kernel").write_bytes(disk("kernel"))
    kernel = resource("image.kernel", file='"kernel"', kind='"boot"')
    network = resource("network.held", subnets='["10.35.0.0/24"]')
    vm = """resource "novacron_vm" "holder" {
      name   = "holder"
      memory = "64M"
      state  = "stopped"
      kernel = novacron_image.kernel.full_name
      nic { network = novacron_network.held.full_name }
    }
    """.replace("nic {", 'disk {\nname = "root"\nsize = "1M"\n}\nnic {')
    tofu.apply(kernel + network + vm)
    file.write_bytes(disk("newer kernel"))
    said = tofu.fails(kernel + network.replace("10.35", "10.36") + vm, "plan")
    assert "Cannot replace image default_kernel" in said
    assert "Cannot replace network default_held" in said

    member_tofu.write(kernel + network)
    shutil.copy(tofu.folder / "terraform.tfstate", member_tofu.folder)
    said = member_tofu.fails(None, "plan")
    assert "Cannot read image default_kernel" in said
    assert "Cannot read network default_held" in said

    create_vm(cluster.first, "stranger", "--disk", "1M", "--network", "held")
    assert "the network is in use by stranger" in tofu.fails("", "plan")
    cluster.first.run("vm", "delete", "stranger")
    assert "first apply purge_trash = true" in tofu.fails(command="plan")
    said = tofu.fails(command="destroy")
    assert "the apply stops at this image" in said
    assert [*tofu.state()] == ["novacron_image.kernel"]
    [entry] = [one for one in cluster.ask_all("cluster/trash")["entries"] if one["vm"] == "holder"]
    cluster.first.run("trash", "purge", entry["id"])


def guest(label, *networks, rules=None, **attributes):
    inner = [hcl_block("nic", {"network": network}) for network in networks]
    inner += [hcl_block("firewall", {"rules": rules})] if rules else []
    inner += [] if "image" in attributes else [hcl_block("disk", {"name": "root", "size": "1M"})]
    return vm(label, *inner, **{"image": None} | attributes)


def name_of(address):
    return f"${{novacron_{address}.full_name}}"


def network(label, third_byte, **attributes):
    return resource(f"network.{label}", subnets=f'["10.37.{third_byte}.0/24"]', **attributes)


@pytest.mark.parametrize("parallelism", ["-parallelism=1", "-parallelism=10"])
def test_what_vms_leave_is_deleted_in_the_same_apply(cluster, tofu, parallelism):
    (tofu.folder / "iso").write_bytes((bytes(32768) + b"\x01CD001\x01").ljust(2**20, b"\0"))
    (tofu.folder / "old").write_bytes(disk("old"))
    (tofu.folder / "new").write_bytes(disk("new"))
    old, new = (resource(f"image.{n}", file=f'"{n}"', purge_trash="true") for n in ("old", "new"))
    held = network("left", 1) + old + resource("image.iso", file='"iso"', kind='"iso"')
    left, kept = name_of("network.left"), name_of("network.kept")
    one = guest("one", left, image=name_of("image.old"), rebuild=True, isos=[name_of("image.iso")])
    tofu.apply(held + one + guest("two", left))
    before = tofu.state()

    moved = network("kept", 2) + new
    moved += guest("one", kept, image=name_of("image.new"), rebuild=True)
    tofu.write(moved + guest("two", "left"))
    assert "Cannot delete network default_left" in tofu.run("plan", parallelism, status=1)
    tofu.apply(moved + guest("two", kept), parallelism)
    assert not exists(cluster, "networks/left")
    assert not {"old", "iso"} & images(cluster).keys()
    after = tofu.state()
    for address in "novacron_vm.one", "novacron_vm.two":
        assert after[address]["id"] == before[address]["id"]
    tofu.destroy()


def test_a_network_is_renamed_under_its_vms_but_gives_up_nothing_before_they_left(cluster, tofu):
    first, by_name = network("first", 3), "${novacron_network.first.name}"
    stays = network("stays", 4)
    peer = guest("peer", name_of("network.stays"), rules=[f"allow ping from net:{by_name}"])
    tofu.apply(first + stays + guest("mover", by_name) + peer)
    others = stays + guest("peer", name_of("network.stays"))
    away = others + guest("mover", name_of("network.stays"))
    for taker in (network("first", 5), network("heir", 3)):
        assert "first apply the change of the VM alone" in tofu.fails(away + taker, "plan")

    renamed = network("first", 5, name='"second"')
    pinned = guest("mover", "first", description=by_name)
    assert "VM mover would still use it" in tofu.fails(renamed + others + pinned, "plan")
    tofu.apply(renamed + others + guest("mover", by_name))
    assert not exists(cluster, "networks/first")
    assert [nic["vm"] for nic in cluster.first.ask("networks/second")["nics"]] == ["mover"]
    tofu.destroy()


def test_a_project_goes_with_its_network_when_its_vm_has_moved_out(cluster, tofu):
    project = "${novacron_project.former.name}"
    former = resource("project.former") + network("inner", 6, project=f'"{project}"')
    tofu.apply(former + guest("emigrant", name_of("network.inner"), project=project))
    tofu.apply(guest("emigrant", "user", project="default"))
    assert not exists(cluster, "projects/former")


def test_a_vm_is_replaced_only_once_its_new_image_is_verified(cluster, tofu):
    cluster.files |= {f"/v{number}.raw": disk(f"v{number}") for number in (1, 2, 3)}

    def image(label, file, **attributes):
        return resource(f"image.{label}", url=f'"{WEB}/{file}"', purge_trash="true", **attributes)

    first, user = image("blue", "v1.raw"), guest("user", image=name_of("image.blue"))
    tofu.apply(first + user)
    id, switched = tofu.state()["novacron_vm.user"]["id"], user.replace("blue", "green")
    before = images(cluster).keys()
    for wrong in (
        image("blue", "missing.raw") + user,
        first + image("green", "v2.raw", checksum=f'"{sha256(b"other")}"') + switched,
    ):
        assert "Cannot replace VM user, which stays as it is" in tofu.fails(wrong)
        assert cluster.first.ask("vms/user")["id"] == id
        assert images(cluster).keys() == before

    second = image("blue", "v2.raw")
    tofu.apply(second + user)
    assert images(cluster)["blue"]["sha256"] == sha256(disk("v2"))
    tofu.apply(second + image("green", "v3.raw") + switched, "-parallelism=1")
    assert cluster.first.ask("vms/user")["image"] == "green"
    assert images(cluster).keys() == {*before, "green"}
    tofu.destroy()


def test_generated_configurations_are_valid_and_plan_nothing(cluster, tofu):
    cluster.import_image("found")
    add_user(cluster, "eve")
    tofu.apply(grant := resource("grant.eve", user='"eve"', role='"viewer"', project='"default"'))
    tofu.run("state rm", "novacron_grant.eve")
    assert "It exists already" in tofu.fails(grant, "plan")
    wanted = imports(image_found="found", grant_eve="user:eve/default", project_all="default")
    tofu.write(wanted.replace("  to =", "  provider = novacron\n  to ="))
    assert "3 to import, 0 to add, 0 to change" in tofu.run("plan", "-generate-config-out=new.tf")


def test_a_member_manages_images_and_is_refused_the_rest(cluster, member_tofu):
    cluster.import_image("common")
    cluster.first.run("project", "edit", PROJECT, "--images", "common", "--allow", "user-network")
    (member_tofu.folder / "own.raw").write_bytes(disk("own"))
    late = 'resource "terraform_data" "file" { input = "own.raw" }\n'
    own = late + resource("image.common", file="terraform_data.file.output", purge_trash="true")
    member_tofu.apply(own)
    assert images(cluster)["shop_common"]["sha256"] == sha256(disk("own"))
    closed = resource("network.mine", subnets='["10.33.0.0/24"]') + resource("project.mine")
    said = member_tofu.fails(own + closed, "plan")
    assert "Cannot create network shop_mine" in said
    assert "Cannot create project mine" in said
    closed = resource("grant.mine", user='"bob"', role='"viewer"')
    said = member_tofu.fails(own + closed + resource("image.remote", catalog='"debian/13"'))
    assert "Cannot create grant user:bob/shop" in said
    assert "Cannot create image shop_remote" in said
    create_vm(cluster.nodes[-1], "shop_web", "--image", "shop_common")
    trash_vm(cluster.nodes[-1], "shop_web")
    member_tofu.destroy()
    assert "shop_web" not in trash(cluster)
    assert {"common", "shop_common"} & images(cluster).keys() == {"common"}


def test_wrong_values_are_refused_before_the_apply(tofu):
    wrong = {
        "has host bits set": resource("network.a", subnets='["10.0.0.1/24"]'),
        "NAT applies only to a private": resource("network.b", bridge='"br0"', nat="true"),
        "is no list of VLANs": resource("network.c", bridge='"br0"', trunk='"9-3"'),
        "needs subnets": resource("network.d"),
        "is not a valid size": resource("project.e", memory='"much"'),
        "admin applies only to the whole": resource("grant.f", user='"bob"', role='"admin"'),
        "belongs in catalog": resource("image.g", url='"debian/13"'),
        "Use a SHA-256": resource("image.h", catalog='"debian/13"', checksum=f'"{"a" * 32}"'),
    }
    said = tofu.fails("".join(wrong.values()), "validate")
    assert [message for message in wrong if message not in said] == []


RENAMED = {"memory_bytes": "memory", "disk_bytes": "disk", "allows": "allow"}
EXCLUDED = {
    "network": {
        "network": "the name, in a change",
        "managed_by": "marks what `novacron apply --prune` may delete",
        "created_at": "no setting",
        "encryption_why": "a message",
        "plan": "is about a change, and no setting",
        **dict.fromkeys(("nic_count", "nics", "nodes"), "changes with the VMs and nodes"),
    },
    "project": {
        "project": "the name, in a change",
        "quota": "its fields are attributes",
        "plan": "is about a change, and no setting",
        "created_at": "no setting",
        **dict.fromkeys(("used", "reservations"), "changes with the VMs"),
    },
}


def test_each_field_of_a_network_and_a_project_is_offered_or_excluded(tofu):
    models = {
        "network": (CreateNetwork, EditNetwork, responses.GuestNetwork),
        "project": (CreateProject, EditProject, responses.Project, responses.ProjectQuota),
    }
    [provider] = tofu.json("providers schema")["provider_schemas"].values()
    for kind, types in models.items():
        offered = provider["resource_schemas"][f"novacron_{kind}"]["block"]["attributes"]
        fields = {
            RENAMED.get(name, name)
            for one in types
            for name in getattr(one, "model_fields", one.__annotations__)
        }
        assert fields - offered.keys() == EXCLUDED[kind].keys()


def follow_guide(tofu, *headings):
    """Write the files of these sections and type their commands, with `yes` for each question."""
    variables = {name: value for name, value in tofu.variables.items() if name[:3] != "TF_"}
    variables |= {
        "TF_CLI_ARGS": "-no-color",
        "PATH": f"{tofu.program.parent}:{variables['PATH']}",
    }
    blocks = [block for block in GUIDE if block.heading in headings]
    assert {block.heading for block in blocks} == set(headings)
    for block in blocks:
        if name := re.match(r"# (\S+\.tf)\n", block.text):
            (tofu.folder / name[1]).write_text(block.text)
        for step in manual.steps(block) if block.language == "console" else ():
            done = subprocess.run(
                ["bash", "-c", step.command],
                cwd=ROOT if "dist/provider" in step.command else tofu.folder,
                env=variables,
                input="yes\n",
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=4 * DEADLINE,
            )
            assert bool(done.returncode) == ("Error:" in step.output), done.stdout
            assert align(step.output, done.stdout, step.command) is not None, done.stdout


@pytest.fixture
def reader(tofu):
    """A workspace whose provider is installed as the guide says."""
    subprocess.run(["rm", "-r", ".terraform", ".terraform.lock.hcl"], cwd=tofu.folder, check=True)
    follow_guide(tofu, "The provider without the package")
    follow_guide(tofu, "3. Begin a configuration")
    return tofu


def test_the_guides_images_networks_and_projects_run_as_printed(cluster, reader):
    add_user(cluster, "ada")
    cluster.first.run("network", "create", "legacy", "--subnet", "10.40.0.0/24")
    (reader.folder / "appliance.raw").write_bytes(disk("appliance"))
    follow_guide(reader, "1. Describe an image", "2. Describe a network")
    follow_guide(reader, "3. Create the project", "4. Import what exists")
    reader.assert_empty_plan()
    assert cluster.first.ask("projects/store")["networks"] == ["office"]
    reader.destroy()


def test_the_guides_first_configuration_runs_as_printed(cluster, reader):
    follow_guide(reader, "4. Create a VM")
    assert cluster.first.ask("vms/web")["state"] == "running"
    follow_guide(reader, "5. Destroy it")
    assert "web" not in trash(cluster)
    assert reader.state() == {}
