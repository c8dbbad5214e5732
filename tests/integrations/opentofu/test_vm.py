"""The resource novacron_vm and the data source novacron_vms, with real OpenTofu.

The tests share one node, or three in the release set, and each has VMs of its own. Those that need
several nodes are in test_three_nodes.py.
"""

import pytest

from guest.build import APPEND, build
from tests import sampling
from tests.integration.commands import run_here
from tests.integrations.opentofu.cluster import NAMES, POOL, PROJECT
from tests.integrations.opentofu.hosts import BRIDGE, running_hosts
from tests.integrations.opentofu.vm_configurations import (
    IMPATIENT,
    MIB,
    Drawing,
    block,
    disk,
    firewall,
    nic,
    reported,
    vm,
)
from tests.integrations.opentofu.vm_steps import hardware_of, listed, migrate, prepare, show
from tests.lab.privilege import needs_lab
from tests.vm.cloud_init.test_seed import KEY
from tests.waiting import DEADLINE, wait_until

pytestmark = [needs_lab, pytest.mark.slow]

RUNNING_CLUSTER = running_hosts
SIZE = 3 if sampling.EVERY else 1
SETTINGS = {"vm.memory_overcommit": "10"}
UUID = "11111111-2222-4333-8444-555555555555"
ROUNDS = 40 if sampling.EVERY else 4


@pytest.fixture(scope="module", autouse=True)
def _prepared(cluster):
    prepare(cluster, "base", "other")
    cluster.first.run("network", "create", "office", "--bridge", BRIDGE)


@pytest.mark.parametrize("seed", sampling.share(range(3), 3))
def test_each_drawn_configuration_is_reached_and_leaves_an_empty_plan(cluster, tofu, seed):
    drawing, before = Drawing(seed), None
    peer = vm("peer", nic("back"))
    tofu.apply(peer)
    for _ in range(ROUNDS):
        configuration = drawing.draw()
        print(configuration)
        tofu.apply(peer + configuration)
        view = show(cluster, drawing.expected["name"])
        rules = cluster.first.ask(f"vms/{view['id']}/firewall")
        assert reported(view, rules) == drawing.expected
        if before:
            assert (view["id"] == before["id"]) == (view["image"] == before["image"])
        if before and view["id"] == before["id"]:
            macs = {one["network"]: one["mac"] for one in before["nics"]}
            assert all(macs.get(one["network"], one["mac"]) == one["mac"] for one in view["nics"])
        before = view
        if SIZE > 1:
            migrate(cluster, view["id"])
            tofu.assert_empty_plan()
    tofu.run("apply", "-auto-approve", "-destroy", "-target=novacron_vm.drawn")
    tofu.destroy()


def test_a_password_reaches_the_vm_and_no_state(cluster, tofu):
    windows = {"os": "windows", "firmware": "bios", "tpm": False, "rebuild": True}
    assert "only a Windows guest" in tofu.fails(vm("dc", password="Horse-7"), command="plan")
    tofu.apply(vm("dc", **windows, password="Horse-7", user_data="#ps1\r\nexit 0\r\n"))
    assert show(cluster, "dc")["password_in_seed"]
    cluster.first.run("vm", "edit", "dc", "--forget-password")
    tofu.assert_empty_plan(vm("dc", **windows, password="Horse-8"))
    tofu.apply(vm("dc", **windows, password="Horse-8", image="other"))
    assert show(cluster, "dc")["password_in_seed"]
    assert "Horse" not in (tofu.folder / "terraform.tfstate").read_text()
    tofu.destroy()


def test_a_device_leaves_the_middle_of_its_list_alone_and_drift_is_corrected(cluster, tofu):
    disks = [disk(name, f"{size}M") for size, name in enumerate("abc", 1)]
    nics = [nic("back"), nic("front"), nic("user")]
    tofu.apply(vm("parts", *disks, *nics, memory="4G", cpu_model="x86-64-v2"))
    before = show(cluster, "parts")
    rest = *disks[::2], *nics[::2]
    tofu.apply(vm("parts", *rest, memory="4G"))
    after = show(cluster, "parts")
    assert after["nics"] == before["nics"][::2]
    assert after["disks"] == [one for one in before["disks"] if one["name"] != "b"]
    tofu.assert_empty_plan(vm("parts", *rest, name="Parts", memory="4096M", cpus=1, image="BASE"))
    shrunk = vm("parts", disks[0], disk("c", "2M"), *nics[::2])
    assert "cannot shrink a disk: the disk has 3 MiB" in tofu.fails(shrunk, "plan")

    run = cluster.first.run
    run("vm", "disk", "add", "parts", "extra", "1M")
    run("vm", "nic", "remove", "parts", "back")
    run("vm", "edit", "parts", "--cpus", "3")
    run("vm", "rename", "parts", "by-hand")
    assert tofu.plan(vm("parts", *rest, memory="4G")) == {"novacron_vm.parts": "update"}
    run("vm", "edit", "by-hand", "--description", "after the plan")
    assert "changed since the plan was made" in tofu.run("apply", "plan", status=1)
    assert show(cluster, "by-hand")["description"] == "after the plan"
    tofu.apply()
    now = show(cluster, "parts")
    assert (now["id"], now["cpus"], now["description"]) == (before["id"], 1, "")
    assert ({*now["networks"]}, now["disks"]) == ({"back"}, after["disks"])

    tofu.apply(vm("parts"))
    assert [one["kind"] for one in show(cluster, "parts")["nics"]] == ["user"]
    run("vm", "nic", "remove", "parts", "user")
    run("vm", "nic", "add", "parts", "--network", "front")
    assert tofu.plan() == {"novacron_vm.parts": "update"}
    run("vm", "delete", "parts")
    assert tofu.plan() == {"novacron_vm.parts": "create"}


def test_a_disk_that_was_grown_by_hand_stops_the_plan_but_not_the_destroy(cluster, tofu):
    tofu.apply(vm("grown", disk("data", "1M")))
    cluster.first.run("vm", "disk", "resize", "grown", "data", "2M")
    assert "cannot shrink a disk" in tofu.fails(command="plan")
    tofu.destroy()
    assert listed(cluster, "grown") == []


def test_a_running_vm_is_stopped_for_its_first_nic_with_a_firewall(cluster, tofu):
    def exposed(rule, **others):
        return vm("exposed", nic("user"), nic("back"), firewall(rule), **IMPATIENT, **others)

    tofu.apply(vm("exposed", **IMPATIENT))
    assert "stopped for: new firewall rules" in tofu.fails(exposed("allow tcp:22"), "plan")
    assert "nobody" in tofu.fails(exposed("allow tcp:22 from nobody", allow_restart=True), "plan")
    said = tofu.apply(exposed("allow tcp:22", allow_restart=True))
    assert "exposed stops" in said
    assert "was powered off" in " ".join(said.split())
    assert show(cluster, "exposed")["state"] == "running"
    tofu.destroy()


def test_a_short_name_that_would_switch_to_a_namesake_is_refused(cluster, tofu):
    run = cluster.first.run
    run("project", "create", "lab")
    run("project", "edit", "lab", "--images", "other")
    tofu.apply(vm("twice", project="lab", image="default_other"))
    tofu.assert_empty_plan(vm("twice", project="lab", image="other"))
    cluster.import_image("other", "--project", "lab")
    assert "or lab_other to switch" in tofu.fails(command="plan")
    assert tofu.plan(vm("twice", project="lab", image="lab_other")) == {
        "novacron_vm.twice": "replace"
    }


def test_an_import_by_name_or_id_leaves_an_empty_plan(cluster, tofu, tmp_path):
    run, data = cluster.first.run, "# ours\r\n#cloud-config\r\npassword: hunter2\r\n\r\n"
    (tmp_path / "data").write_text(data)
    (tmp_path / "tools.iso").write_bytes((bytes(0x8000) + b"\1CD001\1").ljust(65536, b"\0"))
    run("image", "import", str(tmp_path / "tools.iso"))
    small = "--image", "base", "--memory", "64M", "--no-start"
    run("vm", "create", "plain", *small)
    run("vm", "edit", "plain", "--uuid", UUID, "--clock", "local", "--protect")
    seed = "--user-data", str(tmp_path / "data"), "--ssh-key", KEY
    run("vm", "create", "rich", *small, *seed, "--network", "back", "--disk", "2M")
    run("vm", "disk", "add", "rich", "data", "1M")
    run("vm", "disk", "move", "rich", "root", "--pool", POOL)
    run("vm", "firewall", "rich", "allow", "tcp:22")
    assert "tofu import ADDRESS" in tofu.fails(vm("plain"))
    tofu.write(vm("plain", cpus=1, cpu_model="auto"))
    tofu.import_("novacron_vm.plain", "plain")
    blocks = disk("root", "2M"), disk("data", "1M"), nic("back"), firewall("allow tcp:22")
    rich = vm("rich", *blocks, user_data=data, ssh_keys=[f"{KEY}\n"])
    tofu.write(vm("plain") + rich)
    tofu.import_("novacron_vm.rich", show(cluster, "rich")["id"])
    assert "hunter2" not in tofu.run("show")
    changed = vm("plain", isos=["none", "tools"], secure_boot=True)
    assert tofu.plan(changed + rich.replace("hunter2", "hunter3")) == {
        "novacron_vm.plain": "update",
        "novacron_vm.rich": "replace",
    }
    tofu.apply()
    plain = show(cluster, "plain")
    assert (plain["firmware"], plain["chipset"], plain["secure_boot"]) == ("uefi", "q35", True)
    assert (plain["uuid"], plain["clock"], plain["protect"]) == (UUID, "local", True)
    assert [one["name"] for one in plain["disks"] if one["kind"] == "cdrom"] == ["cdrom2"]


def test_a_member_has_its_own_vms_and_a_protected_one_stays(cluster, member_tofu):
    cluster.import_image("base", "--project", PROJECT)
    everything = 'data "novacron_vms" "all" { depends_on = [novacron_vm.cart] }\n'
    member_tofu.apply(vm("cart", disk("data", "1M"), protect=True) + everything)
    assert show(cluster, "shop_cart")["protect"]
    found = member_tofu.state()["data.novacron_vms.all"]["vms"]
    assert [one["full_name"] for one in found] == ["shop_cart"]
    assert "The VM is protected" in member_tofu.fails(command="destroy")
    assert "cannot both end that and take a disk" in member_tofu.fails(vm("cart"), "plan")
    member_tofu.apply(vm("cart", disk("data", "1M"), name="till", project="Shop"))
    member_tofu.apply(vm("cart", name="till"))
    member_tofu.run("state rm", "novacron_vm.cart")
    member_tofu.import_("novacron_vm.cart", "till")
    assert "Cannot change VM till" in member_tofu.fails(vm("cart", project="default"))
    member_tofu.write(vm("cart", name="till"))
    member_tofu.destroy()
    assert listed(cluster, "shop_*") == []


def test_the_plan_refuses_a_replacement_that_would_leave_no_vm(cluster, tofu):
    run = cluster.first.run
    run("project", "create", "tight", "--disk", "100M", "--images", "base,other")
    run("project", "edit", "tight", "--allow", "user-network")

    def tight(size="40M", **others):
        return vm("tight", disk("root", size), project="tight", **others)

    tofu.apply(tight())
    before = show(cluster, "tight_tight")["id"]
    assert "YAML" in tofu.fails(tight(user_data="#cloud-config\npackages: [vim\n"), "plan")
    # The old disk counts while it is in the trash.
    assert "exceed its quota" in tofu.fails(tight("61M", image="other"), "plan")
    tofu.write(tight("61M"))
    assert "Cannot replace VM tight" in tofu.run("plan", "-replace=novacron_vm.tight", status=1)
    assert tofu.plan(tight(image="other")) == {"novacron_vm.tight": "replace"}
    run("project", "edit", "tight", "--disk", "50M")
    assert "Cannot replace VM tight" in tofu.run("apply", "plan", status=1)
    assert show(cluster, "tight_tight")["id"] == before
    assert "1 destroyed" in tofu.destroy()  # It begins with the plan that is refused.


def test_a_data_disk_goes_only_by_consent_and_a_rebuild_keeps_it(cluster, new_workspace):
    tofu = new_workspace(NOVACRON_KEEP_DATA_DISKS="true")

    def store(name="data", **others):
        address = "#cloud-config\nbootcmd: [echo ${novacron_vm.store.addresses[0]}]\n"
        blocks = disk(name, "1M"), nic("back")
        return vm("store", *blocks, **IMPATIENT, **others) + vm("client", user_data=address)

    tofu.apply(store())
    before, client = show(cluster, "store"), show(cluster, "client")["id"]
    refusal = "It would lose disk data, and the provider has keep_data_disks"
    assert refusal in tofu.fails(store("pgdata"), "plan")
    assert refusal in tofu.fails(store(ssh_keys=[KEY]), "plan")
    rebuilt = {"ssh_keys": [KEY], "image": "other", "rebuild": True}
    assert "store loses disk root" in tofu.apply(store(**rebuilt))
    now = show(cluster, "store")
    assert (now["id"], now["addresses"]) == (before["id"], before["addresses"])
    assert (now["image"], now["state"]) == ("other", "running")
    assert [one for one in now["disks"] if one["name"] == "data"] == [
        one for one in before["disks"] if one["name"] == "data"
    ]
    assert show(cluster, "client")["id"] == client
    said = tofu.run("plan", "-replace=novacron_vm.store", status=1)
    assert refusal in " ".join(said.split())
    tofu.run("taint", "novacron_vm.store")
    assert "tofu untaint" in tofu.fails(command="plan")
    assert "store loses disk data" in tofu.apply(store(**rebuilt, discard_disks=["data"]))
    assert show(cluster, "store")["id"] != before["id"]
    tofu.destroy()


def test_a_vm_of_another_project_is_not_taken_for_deleted(cluster, tofu):
    tofu.apply(vm("foreign"))
    own, tofu.variables["NOVACRON_TOKEN"] = tofu.variables["NOVACRON_TOKEN"], cluster.member_token
    said = tofu.run("plan")
    assert "No changes." in said
    assert "VM foreign is elsewhere" in said
    assert "use a token of that project" in tofu.fails(command="destroy")
    tofu.variables["NOVACRON_TOKEN"] = own
    tofu.destroy()


def test_a_new_resource_takes_the_name_of_a_vm_that_the_same_apply_destroys(cluster, tofu):
    tofu.apply(vm("reused"))
    before = show(cluster, "reused")["id"]
    said = tofu.apply(vm("reused").replace('"novacron_vm" "reused"', '"novacron_vm" "heir"'))
    assert "VM reused is destroyed and created anew" in said
    assert show(cluster, "reused")["id"] != before
    tofu.destroy()


def test_values_may_be_unknown_until_the_apply(cluster, tofu):
    def late(networks, size):
        given = block(
            'resource "terraform_data" "late"',
            {"input": {"networks": networks, "size": size, "rule": "allow tcp:22"}},
        )
        later = "terraform_data.late.output"
        nics = (
            f'dynamic "nic" {{\nfor_each = {later}.networks\ncontent {{ network = nic.value }}\n}}'
        )
        blocks = nics, disk("data", f"${{{later}.size}}"), firewall(f"${{{later}.rule}}")
        return given + vm("late", *blocks)

    tofu.apply(late(["back"], "1M"))
    before = show(cluster, "late")
    tofu.apply(late(["front", "back"], "2M"))
    now = show(cluster, "late")
    assert (now["id"], now["nics"][0]) == (before["id"], before["nics"][0])
    assert now["networks"] == ["back", "front"]
    assert "cannot shrink" in tofu.fails(late(["back"], "1M"))
    tofu.destroy()
    assert listed(cluster, "late") == []


def test_bad_values_are_refused_before_any_call(tofu):
    blocks = nic("back", mac="52:54"), nic("Back"), disk("data", "20"), firewall("allow 22")
    said = tofu.fails(vm("bad", *blocks, cpus=0, restart="never", publish=["80"]), "validate")
    for text in (
        "no MAC address",
        "at most one NIC in each network",
        "use 20G for GiB",
        "is none of tcp:PORT",
        "range 1 to 255",
        "none of always, on-failure, no",
        "no port mapping",
    ):
        assert text in said


def test_a_real_guest_is_awaited_restarted_only_if_allowed_and_shut_down(cluster, tofu):
    for name, file in zip(("kernel", "initrd"), build(print), strict=True):
        cluster.first.run("image", "import", str(file), "--kind", "boot", "--name", name)

    def guest(*blocks, **changed):
        boots = {"image": None, "kernel": "kernel", "initrd": "initrd", "memory": "128M"}
        runs = {"state": None, "append": f"{APPEND} network=manual", "initial_node": NAMES[0]}
        waits = {"wait_for_address": True, "shutdown_timeout": f"{4 * DEADLINE:.0f}s"}
        waits["address_timeout"] = waits["shutdown_timeout"]
        return vm("guest", *blocks, **boots | runs | waits | changed)

    def in_guest(command):
        where = "--data-dir", str(cluster.first.data)
        return run_here("vm", "exec", *where, "-n", "guest", "--", "sh", "-c", command).status == 0

    assert "has reported no IP address" in tofu.fails(guest(nic("office"), address_timeout="1s"))
    tofu.run("untaint", "novacron_vm.guest")
    tofu.write(guest(nic("office")))
    waiting = tofu.start("apply", "-auto-approve")
    address = "ip link set eth0 up && ip address replace 192.0.2.7/24 dev eth0"
    wait_until(lambda: in_guest(address), within=4 * DEADLINE, every=1)
    tofu.finish(waiting)
    assert tofu.state()["novacron_vm.guest"]["addresses"] == ["192.0.2.7"]

    process = show(cluster, "guest")["pid"]
    said = tofu.apply(guest(nic("office"), disk("data", "1M"), cpus=2))
    assert "only when the VM restarts" in " ".join(said.split())
    assert tofu.state()["novacron_vm.guest"]["restart_needed"]
    other_model = nic("office", model="e1000e"), disk("data", "1M")
    assert "must be stopped for: the model" in tofu.fails(guest(*other_model, cpus=2), "plan")
    assert show(cluster, "guest")["pid"] == process
    said = tofu.apply(guest(*other_model, allow_restart=True, wait_for_address=False))
    now = show(cluster, "guest")
    assert (now["state"], now["restart_needed"]) == ("running", False)
    assert now["pid"] != process
    assert "powered off" not in said + tofu.destroy()


def test_a_running_vm_grows_within_its_maxima_without_a_restart(cluster, tofu):
    settings = {"max_cpus": 2, "max_memory": "1G", "allow_restart": True, **IMPATIENT}
    tofu.apply(vm("growing", memory="64M", **settings))
    process = show(cluster, "growing")["pid"]
    tofu.apply(vm("growing", cpus=2, memory="192M", **settings))
    now = show(cluster, "growing")
    assert (now["pid"], now["growth"]["cpus"]) == (process, 2)
    assert now["growth"]["memory_bytes"] == 192 * MIB
    tofu.destroy()


def test_a_vm_keeps_the_hardware_of_an_image_from_a_vm_unless_it_has_its_own(cluster, tofu):
    hardware = {"cpus": 2, "max_cpus": 4, "memory": "96M", "secure_boot": True, "clock": "local"}
    origin = {"name": "golden", "purge_trash": True, "vm": "${novacron_vm.gold.id}"}
    template = vm("gold", **hardware) + block('resource "novacron_image" "golden"', origin)
    image = {"image": "${novacron_image.golden.id}", "memory": None}
    heir = vm("heir", **image)
    tofu.apply(template + heir)
    # This one is planned while the image exists.
    own = {"cpus": 1, "secure_boot": False, "clock": "auto"}
    tofu.apply(template + heir + vm("rebel", **image, **own))
    assert hardware_of(cluster, "heir") == [2, 4, 96 * MIB, "uefi", True, "local"]
    assert hardware_of(cluster, "rebel") == [1, 4, 96 * MIB, "uefi", False, "auto"]
    tofu.apply(template)
    cluster.first.run("vm", "snapshot", "gold", "clean")
    changed = block('resource "novacron_image" "golden"', origin | {"snapshot": "clean"})
    tofu.apply(vm("gold", **hardware) + changed)
    assert cluster.first.ask("cluster/images/golden")["source"] == "VM gold, snapshot clean"
    tofu.destroy()
