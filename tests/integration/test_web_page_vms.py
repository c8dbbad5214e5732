"""Creating, changing, deleting and restoring VMs on the web page, in Chromium, before real nodes."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from bench.browser import Browser
from novacron.cli import sizes
from novacron.cli.vm.create import DEFAULT_ISO_DISK_SIZE
from novacron.vm.settings import SETTINGS
from tests.integration import test_web_page
from tests.integration.test_web_page import MARKUP, done, log_in, log_in_as_member, look, visit
from tests.integration.test_web_page_networks import node as node
from tests.integration.two_nodes import LocalNode, Pair, sparse_image
from tests.lab.privilege import needs_lab
from tests.orchestration.storage.test_copies import ISO

pytestmark = pytest.mark.slow
browser, hosts = test_web_page.browser, test_web_page.hosts

DIALOG = "dialog[open]"
ALERT = "dialog [role=alert]"
SMALL = ("--memory=64M", "--disk=1M", "--no-start")
PASSWORD = " it's: #1 ü "


def choose(browser: Browser, fields: dict[str, Any]) -> None:
    """Fill in fields with the events that a person causes."""
    for label, value in fields.items():
        browser.fill(label, value)
        browser.evaluate(f"""[...document.querySelectorAll('dialog label')]
            .find((one) => one.textContent.startsWith({label!r}))
            .control.dispatchEvent(new Event('change', {{bubbles: true}}))""")


def act(browser: Browser, button: str, verb: str, fields: dict[str, Any] | None = None) -> None:
    browser.click(button, "main")
    browser.wait_for_text(verb, DIALOG)
    choose(browser, fields or {})
    browser.click(verb)


def closed(browser: Browser) -> None:
    browser.wait("!document.querySelector('dialog')")


def open_vm(browser: Browser, name: str) -> None:
    visit(browser, "VMs")
    browser.click(name, "main")
    browser.wait_for_text(name, "h1")


def is_in_sight(browser: Browser, selector: str) -> bool:
    """Whether all that match are above the dialog's buttons, without scrolling."""
    return bool(
        browser.evaluate(f"""{{
            document.querySelector('dialog').scrollTop = 0;
            const end = document.querySelector('dialog .footer').getBoundingClientRect().top;
            const boxes = [...document.querySelectorAll({selector!r})].map((one) => one.getBoundingClientRect());
            boxes.length > 0 && boxes.every((box) => box.height > 0 && box.bottom <= end)
        }}""")
    )


def spec_of(node: LocalNode, name: str) -> dict[str, Any]:
    """All that a new VM's request decides, without its identity."""
    vm = node.ask(f"vms/{name}")
    return {key: vm[key] for key in (*SETTINGS, "image", "publish")} | {
        "disks": [
            [disk[key] for key in ("name", "kind", "pool", "size_bytes", "bus")]
            for disk in vm["disks"]
        ],
        "nics": [
            [nic.get(key) for key in ("kind", "network", "model", "host_loopback")]
            for nic in vm["nics"]
        ],
    }


def create_both(
    browser: Browser, node: LocalNode, name: str, fields: dict[str, Any], *options: str
) -> dict[str, Any]:
    """Create a VM on the page and one on the command line, and return their common spec."""
    act(browser, "Create VM", "Create", {"Name": name, "Start after": False, **fields})
    done(browser, "Create VM")
    node.run("vm", "create", f"{name}-cli", "--no-start", *options)
    assert spec_of(node, name) == spec_of(node, f"{name}-cli")
    return spec_of(node, name)


@needs_lab
def test_the_form_has_the_defaults_of_the_command_line(
    node: LocalNode, browser: Browser, tmp_path: Path
) -> None:
    (tmp_path / "setup.iso").write_bytes(ISO)
    node.run("image", "import", str(tmp_path / "setup.iso"))
    base = sparse_image(tmp_path / "base.img", 1 << 20, (0, 4096))
    node.run("image", "import", str(base), "--kind=disk")
    node.run("network", "create", "office", "--bridge", "br0")
    log_in(browser, node)
    visit(browser, "VMs")

    box = create_both(browser, node, "box", {"Image": "None", "ISO": "setup"}, "--iso=setup")
    assert box["disks"][0][3] == sizes.parse_disk_size(DEFAULT_ISO_DISK_SIZE)
    assert (box["display"], box["nics"][0][0]) == ("vnc", "user")
    web = create_both(browser, node, "web", {"Image": "base"}, "--image=base")
    assert web["display"] == "none"
    windows = {"ISO": "setup", "Guest OS": "Windows", "TPM": "Off"}
    create_both(browser, node, "desk", windows, "--iso=setup", "--os=windows", "--no-tpm")
    diskless = {"ISO": "setup", "Disk size": " None"}
    assert (
        len(create_both(browser, node, "live", diskless, "--iso=setup", "--disk=none")["disks"])
        == 1
    )

    browser.click("Create VM")
    browser.wait_for_text("The VM will be behind NAT", DIALOG)
    browser.wait_for_text("Fail-over is off", DIALOG)
    look(browser, "create-behind-nat")
    assert is_in_sight(
        browser, "[name=pool], [name=on_node_loss], [name=network], .verdict:not(:empty)"
    )
    browser.click("Use network office")
    assert "behind NAT" not in browser.text(DIALOG)
    choose(browser, {"Name": "lan", "Start after": False})
    browser.click("Create")
    done(browser, "Create VM")
    assert node.ask("vms/lan")["networks"] == ["office"]

    # A default network also counts in the projects that it is shared with.
    node.run("network", "edit", "office", "--default")
    node.run("project", "create", "shop", "--networks=office", "--images=base", "--allow=user-network")  # fmt: skip
    assert (
        create_both(browser, node, "db", {"Image": "base"}, "--image=base")["nics"][0][1]
        == "office"
    )
    node.run("vm", "create", "shop_cli", "--image=default_base", "--no-start")
    log_in_as_member(browser, node, "shop")
    for name, fields in ("usual", {}), ("hidden", {"Network": "user"}):
        act(browser, "Create VM", "Create", {"Name": name, "Start after": False, **fields})
        done(browser, "Create VM")
    assert spec_of(node, "shop_usual") == spec_of(node, "shop_cli")
    assert [node.ask(f"vms/shop_{name}")["networks"] for name in ("usual", "hidden")] == [
        ["office"],
        [],
    ]


def test_a_member_installs_a_vm_deletes_it_and_gets_it_back(
    hosts: Pair, browser: Browser, tmp_path: Path
) -> None:
    node = hosts[0]
    node.start()
    node.run("project", "create", "shop", "--allow=user-network")
    log_in(browser, node)
    add_and_remove_shared_directories(browser, node, tmp_path)
    log_in_as_member(browser, node, "shop")
    install_from_an_iso(browser, node, tmp_path)
    delete_and_restore(browser, node)
    create_with_password_and_policies(browser, node, tmp_path)
    change_policies_and_clone(browser, node)
    turn_fail_over_on(browser)
    assert not node.ask("audit?search=forbidden")["records"]


def add_and_remove_shared_directories(browser: Browser, node: LocalNode, tmp_path: Path) -> None:
    visit(browser, "Pools")
    act(browser, "Add shared directory", "Add", {"Name": "old", "Directory": "mnt/vms"})
    browser.wait_for_text("Directory: enter the absolute path", ALERT)
    look(browser, "dialog-add-shared-directory")
    browser.click("Cancel")
    for name in "old", "team":
        (tmp_path / name).mkdir()
        fields = {"Name": name, "Directory": f" {tmp_path / name} "}
        act(browser, "Add shared directory", "Add", fields)
        done(browser, f"Add pool {name}")
        browser.wait_for_text(f"{name} Shared", "tbody")
    act(browser, "Remove", "Remove")
    closed(browser)
    assert {pool["name"] for pool in node.ask("pools")["pools"]} == {"local", "team"}


def install_from_an_iso(browser: Browser, node: LocalNode, tmp_path: Path) -> None:
    (tmp_path / "setup.iso").write_bytes(ISO)
    (tmp_path / "tools.iso").write_bytes(ISO + bytes(2048))
    visit(browser, "Images")
    for name, fields in ("setup", {}), ("tools", {"Storage pool": "local"}):
        act(browser, "Upload image", "Upload", {"File": tmp_path / f"{name}.iso", **fields})
        done(browser, "Upload image")
    assert [node.ask(f"images/shop_{name}")["pool"] for name in ("setup", "tools")] == [
        "team",
        "local",
    ]

    visit(browser, "VMs")
    act(browser, "Create VM", "Create", {"Name": "box", "Memory": "64M", "On node": "Restart"})
    browser.wait_for_text("disk root is in pool local, which is not shared", DIALOG)
    browser.wait_for_text("Keep the VM's disks, ISOs and kernel in shared pools", ALERT)
    assert not re.search(r"--\w|vm\.\w", browser.text(DIALOG))
    look(browser, "create-refused-fail-over")
    browser.click("Use pool team")
    browser.wait_for_text("asks for fail-over (on shared storage), which does not hold", DIALOG)
    choose(browser, {"ISO": "tools"})
    browser.wait_for_text("disk cdrom is in pool local, which is not shared", DIALOG)
    choose(browser, {"ISO": "setup", "Replication": "5m"})
    browser.wait_for_text("cannot have both a replica and files in pool team", DIALOG)
    choose(browser, {"Replication": "off", "On node": "Wait"})
    browser.click("Create")
    done(browser, "Create VM")

    open_vm(browser, "box")
    browser.wait_for_text("Disks root (20 GiB in team) ISO setup Eject")
    look(browser, "vm-with-iso")
    browser.click("Eject")
    done(browser, "Eject cdrom")
    assert [disk["image"] for disk in node.ask("vms/shop_box")["disks"]] == [None, None]

    with Path(node.ask("vms/shop_box")["console_log"]).open("a") as log:
        log.write(f"\x1b[1;32mOK\x1b[0m {MARKUP}\r\n")
    browser.click("Log", ".tabs")
    browser.wait_for_text(f"OK {MARKUP}", ".console-log")
    look(browser, "console-log")


def delete_and_restore(browser: Browser, node: LocalNode) -> None:
    act(browser, "Edit", "Save", {"Protect": True, "Start at boot": "Always"})
    closed(browser)
    assert [node.ask("vms/shop_box")[key] for key in ("protect", "autostart")] == [True, "always"]
    browser.click("Disks", ".tabs")
    browser.wait_for_text("Grow", "tbody")
    assert "Delete" not in browser.text("main")
    act(browser, "Unprotect", "Unprotect")
    closed(browser)

    browser.wait_for_text("Delete", "header")
    browser.click("Delete")
    browser.wait_for_text("move to the trash", DIALOG)
    look(browser, "dialog-delete-vm")
    browser.click("Delete")
    done(browser, "Delete box")
    assert node.ask("vms")["vms"] == []
    visit(browser, "Trash")
    browser.wait_for_text("box Disk root VM deleted by", "tbody")
    browser.click("Restore")
    browser.wait_for_text("box gets autostart", DIALOG)
    look(browser, "dialog-restore-vm")
    browser.press("Enter")
    done(browser, "Restore box")
    assert node.ask("vms/shop_box")["disks"][0]["size_bytes"] == 20 << 30


def create_with_password_and_policies(browser: Browser, node: LocalNode, tmp_path: Path) -> None:
    base = sparse_image(tmp_path / "base.img", 1 << 20, (0, 4096))
    node.run("image", "import", str(base), "--name=shop_base", "--kind=disk")
    visit(browser, "VMs")
    fields = {"Name": "web", "Image": "base", "Memory": "64M", "Start after": False}
    fields |= {"Console password": PASSWORD, "Repeat it": PASSWORD.strip()}
    act(browser, "Create VM", "Create", fields)
    browser.wait_for_text("Repeat it: the two passwords differ", ALERT)
    browser.click("More options")
    choose(browser, {"Repeat it": PASSWORD, "Cloud-init": "#!/bin/sh\ntrue"})
    browser.click("Create")
    browser.wait_for_text("Console password: it can only be added to a plain #cloud-config", ALERT)
    policies = {"Wait for VMs": "box", "Ready when": " TCP 22", "CPU model": "X86-64-v2"}
    choose(browser, {"Cloud-init": "#cloud-config\npackages:\n  - vim", **policies})
    browser.click("Create")
    done(browser, "Create VM")
    vm = node.ask("vms/shop_web")
    assert (vm["after"], vm["ready"]) == (["shop_box"], "tcp:22")
    config = yaml.safe_load(node.ask("vms/shop_web/cloud-init")["user_data"])
    hashed = config.pop("password")
    assert config == {"packages": ["vim"], "chpasswd": {"expire": False}}
    assert hashed == openssl_hash(PASSWORD, hashed.split("$")[2])
    # Around the length of a digest, the algorithm takes other branches.
    for password in "x", "y" * 63, "z" * 64, "ü" * 64, "密码🔑", "🔑" * 64:
        script = f"import('/web/parts/console-password.js').then((one) => one.shaCrypt({json.dumps(password)}, 'salt'))"
        assert browser.evaluate(script) == openssl_hash(password, "salt")

    open_vm(browser, "web")
    browser.click("Disks", ".tabs")
    browser.click("Show")
    browser.wait_for_text(hashed, DIALOG)
    look(browser, "dialog-cloud-init")
    browser.click("Close")


def openssl_hash(password: str, salt: str) -> str:
    command = ["openssl", "passwd", "-6", "-salt", salt, "-stdin"]
    return subprocess.check_output(command, input=f"{password}\n".encode()).decode().strip()


def change_policies_and_clone(browser: Browser, node: LocalNode) -> None:
    browser.click("Summary")
    browser.wait_for_text("Waits for box Ready when TCP port 22")
    act(browser, "Edit start and placement", "Save", {"Required node labels": "rack"})
    browser.wait_for_text("Required node labels: enter labels with their values", ALERT)
    look(browser, "dialog-placement")
    choose(browser, {"Required node": " ", "Wait for VMs": " ", "Keep away": "box,"})
    browser.click("Save")
    browser.wait_for_text("web loses its start after", DIALOG)
    browser.click("Save anyway")
    browser.wait_for_text("Away from box")
    act(browser, "Edit freezing", "Save", {"Copies to other sites": False})
    browser.wait_for_text("Replica On Copies to other sites Off")
    act(browser, "Devices", "Save", {"CPU model": "qemu64 , +pcid"})
    browser.wait_for_text("CPU model qemu64,+pcid")
    vm = node.ask("vms/shop_web")
    assert (vm["after"], vm["away_from"], vm["ready"]) == ([], ["shop_box"], "tcp:22")

    node.run("vm", "edit", "shop_box", "--memory=96M")
    node.run("vm", "snapshot", "shop_box", "before")
    node.run("vm", "disk", "add", "shop_box", "later", "1M")
    open_vm(browser, "box")
    browser.click("Snapshots")
    browser.click("Clone", "tbody")
    browser.wait_for_text("Clone box", DIALOG)
    look(browser, "dialog-clone-snapshot")
    browser.click("Clone")
    done(browser, "Clone box")
    assert "later" not in [disk["name"] for disk in node.ask("vms/shop_box-2")["disks"]]

    open_vm(browser, "box-2")
    act(browser, "Delete", "Delete", {"Delete permanently": True})
    done(browser, "Delete box-2")
    assert node.ask("trash")["entries"] == []


def turn_fail_over_on(browser: Browser) -> None:
    open_vm(browser, "web")
    browser.click("Fail-over")
    browser.wait_for_text("Fail-over is off", DIALOG)
    choose(browser, {"On node loss": "Restart"})
    browser.wait_for_text("cannot restart on another node: disk root is in pool local", DIALOG)
    browser.wait_for_text("you can move it to the shared pool team", DIALOG)
    look(browser, "dialog-fail-over")
    browser.click("Replicate every 5 minutes")
    browser.wait_for_text("The VM asks for fail-over (from its replica)", DIALOG)
    browser.click("Cancel")
    open_vm(browser, "box")
    browser.click("Fail-over")
    choose(browser, {"On node loss": "Restart"})
    browser.wait_for_text("The VM asks for fail-over (on shared storage)", DIALOG)


def test_dialogs_do_no_more_than_they_say(hosts: Pair, browser: Browser, tmp_path: Path) -> None:
    node = hosts[0]
    node.start()
    (tmp_path / "team").mkdir()
    node.run("project", "create", "shop", "--allow=user-network,ports")
    node.run("vm", "create", "shop_a", *SMALL, "--cpu-model=qemu64", "--publish=2222:22")
    node.run("vm", "create", "shop_b", *SMALL)
    log_in(browser, node)
    visit(browser, "Pools")
    act(browser, "Add shared directory", "Add", {"Name": "team", "Directory": str(tmp_path / "team")})  # fmt: skip
    done(browser, "Add pool team")
    log_in_as_member(browser, node, "shop")

    visit(browser, "Images")
    (tmp_path / "setup.ISO").write_bytes(ISO)
    base = sparse_image(tmp_path / "base.img", 1 << 20, (0, 4096))
    browser.click("Upload image")
    for fields, pool in (
        ({"File": tmp_path / "setup.ISO"}, "team"),
        ({"File": base}, "local"),
        ({"Kind": "Kernel"}, "team"),
        ({"Storage pool": "local", "Kind": "ISO"}, "local"),
    ):
        choose(browser, dict(fields))
        assert browser.evaluate("document.querySelector('dialog [name=pool]').value") == pool
    browser.click("Cancel")

    def open_dialog(module: str, function: str, argument: object) -> None:
        browser.evaluate(
            f"import('/web/parts/{module}.js').then((one) => one.{function}({json.dumps(argument)}))"
        )

    a, b = (node.ask(f"vms/shop_{name}") for name in "ab")
    open_dialog("hardware-forms", "editHardware", a | {"cpu_model": ""})
    models = browser.evaluate("[...document.querySelector('datalist').options].map((one) => one.value)")  # fmt: skip
    assert "auto" in models
    assert "host" not in models
    browser.click("Save")
    closed(browser)
    assert node.ask("vms/shop_a")["cpu_model"] == "qemu64"

    open_dialog("vm-forms", "editVm", a | {"publish": []})
    browser.click("Save")
    closed(browser)
    assert [port["host_port"] for port in node.ask("vms/shop_a")["publish"]] == [2222]

    # Since the list was loaded, one was unprotected and the other has stopped.
    open_dialog("vm-deletion", "deleteVms", [a | {"protect": True}, b | {"state": "running"}])
    choose(browser, {"Delete permanently": True})
    browser.click("Delete")
    browser.wait_for_text("2 of 2 VMs failed: a: it is protected b: it was not stopped", "#notices")
    browser.click("Close", "#notices")
    assert len(node.ask("vms")["vms"]) == 2

    node.run("vm", "start", "shop_b")
    open_dialog("vm-deletion", "deleteVms", [node.ask("vms/shop_b")])
    choose(browser, {"Power off": True})
    browser.click("Delete")
    done(browser, "Delete b")
    assert [(one["vm"], one["disks"]) for one in node.ask("trash")["entries"]] == [
        ("shop_b", ["root"])
    ]

    request = {"image": "base", "password": "x", "repeated": "x"}
    for users, expected in ("[ada]", "whom your user data omits"), ("[default, ada]", "'$6$"):
        given = json.dumps(request | {"user_data": f"#cloud-config\nusers: {users}\n"})
        assert expected in browser.evaluate(f"""import('/web/parts/console-password.js')
            .then((one) => one.withPasswordInUserData({given}))
            .then((sent) => sent.user_data, (error) => error.message)""")


def test_actions_on_many_vms_name_each_one_that_failed(
    hosts: Pair, browser: Browser, tmp_path: Path
) -> None:
    one, two = hosts
    (tmp_path / "spare").mkdir()
    one.settings |= {"dwcp.ass.founder": "true", "vm.pools": json.dumps({"spare": str(tmp_path / "spare")})}  # fmt: skip
    one.start()
    two.start(one)
    names = ("a", "b", "c")
    for name in names:
        one.run("vm", "create", name, *SMALL, "--on=node-a", "--tag=old,own-" + name)
    log_in(browser, one)
    visit(browser, "VMs")
    browser.wait_for_text("c old, own-c stopped", "tbody")
    top = "document.querySelector('tbody').getBoundingClientRect().top"
    unselected = browser.evaluate(top)
    browser.click("Select all")
    assert browser.evaluate(top) == unselected
    look(browser, "vms-selected")

    def values(key: str) -> list[Any]:
        return [one.ask(f"vms/{name}")[key] for name in names]

    act(browser, "Tags", "Save", {"Add tags": "Prod, e/u"})
    browser.wait_for_text("Add tags: e/u is not a tag", ALERT)
    look(browser, "dialog-tags")
    choose(browser, {"Add tags": "Prod", "Remove tags": "old"})
    browser.click("Save")
    done(browser, "Tags of 3 VMs")
    assert values("tags") == [[f"own-{name}", "prod"] for name in names]

    act(browser, "Settings", "Save", {"Start at boot": "Never", "Protection": "On"})
    done(browser, "Settings of 3 VMs")
    assert (values("autostart"), values("protect")) == (["never"] * 3, [True] * 3)

    one.run("vm", "snapshot", "b", "nightly")
    act(browser, "Snapshot", "Take snapshot", {"Name": "nightly"})
    browser.wait_for_text("b already has a snapshot named nightly", ALERT)
    browser.click("Take snapshot")
    browser.wait_for_text("1 of 3 VMs failed: b: ", "#notices")
    look(browser, "bulk-failure")
    browser.click("Close", "#notices")
    assert [len(snapshots) for snapshots in values("snapshots")] == [1, 1, 1]

    act(browser, "Migrate", "Migrate", {"Destination": "node-b"})
    done(browser, "Migrate 3 VMs")
    assert values("node") == ["node-b"] * 3

    # Before the start, so that a list which shows that has these changes too.
    for name in "a", "b":
        two.run("vm", "edit", name, "--no-protect")
    two.run("vm", "start", "a")
    before = one.ask("vms/a")["started_at"]
    browser.wait_for_text("running node-b", "tbody")
    act(browser, "Restart", "Restart", {"Force": True})
    browser.wait_for_text("Restart 3 VMs done × Not running: b, c", "#notices")
    browser.click("Close", "#notices")
    assert values("started_at")[0] > before

    browser.click("Select a")
    browser.wait_for_text("2 selected")
    act(browser, "Delete", "Delete")
    browser.wait_for_text("1 of 2 VMs failed: c", "#notices")
    browser.click("Close", "#notices")
    assert [(entry["vm"], entry["reason"]) for entry in two.ask("trash")["entries"]] == [
        ("b", "delete")
    ]

    check_that_few_run_at_once(browser)
    give_up_a_pool(browser, one, tmp_path / "spare")

    log_in_as_member(browser, one, "default")
    visit(browser, "Trash")
    act(browser, "Restore", "Restore")
    done(browser, "Restore b")
    assert two.ask("vms/b")["tags"] == ["own-b", "prod"]

    browser.click("Log out")
    browser.wait_for_text("Token")
    log_in(browser, one)
    two.kill()
    open_vm(browser, "c")
    act(browser, "Release name", "Release")
    done(browser, "Release the name c")
    one.run("vm", "create", "c", *SMALL)


def check_that_few_run_at_once(browser: Browser) -> None:
    browser.evaluate("""import('/web/parts/bulk.js').then(({runOnEach}) => {
        window.begun = [];
        const real = fetch, held = () => new Promise((end) => begun.push(() => end(new Response('{}'))));
        fetch = (url, more) => url.endsWith('/trial') ? held() : real(url, more);
        const vms = Array.from({length: 100}, (_, n) => ({name: `vm-${n}`}));
        return runOnEach('Trial', vms, () => ({method: 'POST', route: '/trial'}), {atOnce: 3});
    })""")
    browser.wait("begun.length === 3")
    browser.evaluate("begun[1]()")
    browser.wait_for_text("1 of 100 VMs done", "#notices")
    browser.click("Skip the rest", "#notices")
    browser.evaluate("begun.forEach((end) => end())")
    browser.wait_for_text("Trial cancelled × Not begun: vm-4, ", "#notices")
    assert browser.evaluate("begun.length") == 4
    browser.click("Close", "#notices")


def give_up_a_pool(browser: Browser, node: LocalNode, directory: Path) -> None:
    node.run("vm", "create", "lost", *SMALL, "--pool=spare", "--on=node-a")
    directory.rename(directory.with_name("gone"))
    visit(browser, "Pools")
    act(browser, "Give up", "Check")
    browser.wait_for_text("VM lost, on node-a", DIALOG)
    look(browser, "dialog-give-up-pool")
    browser.click("Give up")
    browser.wait_for_text("spare Not shared given-up", "tbody")
