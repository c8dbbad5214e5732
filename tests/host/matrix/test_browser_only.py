"""After the install nobody types a command: a new member's first day, and the loss of a host.

``SCREENSHOTS=FOLDER`` keeps a picture of each view and dialog while the host is down.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from bench.browser import Browser, launch_chromium
from tests.api.logins.people import PASSWORD, totp
from tests.host.hosts import SHARED_POOL, Host, Site
from tests.integration.accessibility import axe_source
from tests.integration.page_tour import tour
from tests.integration.test_web_page import done, submit, type_in_console, visit
from tests.integration.test_web_page_account import finish, shown_key, take_recovery_codes
from tests.integration.test_web_page_vms import act, closed, open_vm
from tests.trials.counters import build_installer

OWN_PASSWORD = "only bob knows this"
FIRST_LINE = "main .banner strong"


class Office(NamedTuple):
    admin: Browser
    member: Browser
    iso: Path


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Host]:
    with ThreadPoolExecutor() as pool:
        added = [site.add_host() for _ in range(3)]
        for host in added:
            host.show_boot_id_to_node()
        list(pool.map(Host.install, added))
        list(pool.map(lambda host: host.follow("Install etcd"), added))
    added[0].run(f"sudo install -d -o novacron -g novacron {SHARED_POOL}/vms {SHARED_POOL}/backups")
    site.join_hosts()
    site.members = added
    site.wait_for_voters()
    return added


@pytest.fixture(scope="module")
def office(
    site: Site, hosts: list[Host], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Office]:
    """Two browsers, each at another node than the one that will be lost."""
    token = hosts[0].novacron("token create first --role admin")
    folder = tmp_path_factory.mktemp("office")
    axe_source()  # The client cannot reach npm's registry.
    client = site.add_client()
    client.configure("link set lo up")
    with ExitStack() as stack:
        with client.entered():
            admin, member = (
                stack.enter_context(launch_chromium(folder / host.name, [host.address]))
                for host in hosts[:2]
            )
        for browser in admin, member:
            browser.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        admin.log_in(f"https://{hosts[0].address}:7400/", token)
        yield Office(admin, member, build_installer(folder))
        assert admin.faults + member.faults == []


def log_in(browser: Browser, user: str, password: str) -> None:
    browser.fill("User", user)
    browser.fill("Password", password)
    browser.press("Enter")


def console_counts(browser: Browser) -> list[int]:
    """Wait for the guest to count in the console, and return the numbers that are in sight."""
    browser.click("Console", ".tabs")
    browser.wait(
        "/#[0-7]{10} [^]*#[0-7]{10} /.test(document.querySelector('.xterm-rows').textContent)"
    )
    return [int(found, 8) for found in re.findall(r"#([0-7]{10})\s", browser.text(".xterm-rows"))]


def counts_since_boot(browser: Browser) -> list[int]:
    """All numbers on the console of a VM that has only run once on its node."""
    console_counts(browser)
    browser.click("Log", ".tabs")
    browser.wait_for_text("#", ".console-log")
    assert not re.search(r"![0-7]{10}", browser.text(".console-log")), "it saw another writer"
    return [int(found, 8) for found in re.findall(r"#([0-7]{10}) ", browser.text(".console-log"))]


def install(browser: Browser, name: str, fields: dict[str, str]) -> None:
    visit(browser, "VMs")
    usual = {"Name": name, "Memory": "64M", "Storage pool": "team", "Node": "node-c"}
    act(browser, "Create VM", "Create", usual | fields)
    done(browser, "Create VM")
    open_vm(browser, name)
    browser.click("Console", ".tabs")
    browser.wait_for_text("Press Enter to install.", ".xterm-rows")
    type_in_console(browser, "y", "Installed.")
    browser.click("Summary", ".tabs")
    browser.wait_for_text("Disks root (20 GiB in team)")
    browser.click("Eject")
    done(browser, "Eject cdrom")
    act(browser, "Restart", "Restart", {"Force": True})
    done(browser, f"Restart {name}")
    assert counts_since_boot(browser)[0] == 1


def test_an_administrator_adds_storage_a_project_and_its_member(office: Office) -> None:
    admin = office.admin
    visit(admin, "Users")
    secret = {"Password": PASSWORD, "Repeat": PASSWORD}
    for user in {"Name": "ada", "Role": "admin", "Temporary": False}, {"Name": "bob"}:
        admin.click("Add user")
        finish(admin, "Add", user | secret)
    admin.click("Log out")
    log_in(admin, "ada", PASSWORD)
    admin.wait_for_text("Logged in as ada", "nav")

    visit(admin, "Pools")
    act(admin, "Add shared directory", "Add", {"Name": "team", "Directory": f"{SHARED_POOL}/vms"})
    done(admin, "Add pool team")
    visit(admin, "Backups")
    target = {"Name": "vault", "Location": f"{SHARED_POOL}/backups", "Password": PASSWORD}
    act(admin, "Add target", "Add", target)
    admin.wait_for_text("vault", "#backup-targets")
    visit(admin, "Projects")
    act(admin, "Create project", "Create", {"Name": "shop", "The user network": True})
    admin.wait_for_text("Project shop", "h1")
    act(admin, "Grant role", "Grant", {"User": "bob", "Role": "operator"})
    closed(admin)


def test_a_new_member_sets_a_password_and_a_second_factor(
    office: Office, hosts: list[Host]
) -> None:
    member = office.member
    member.open(f"https://{hosts[1].address}:7400/")
    log_in(member, "bob", PASSWORD)
    member.wait_for_text("This password is temporary")
    member.fill("New password", OWN_PASSWORD)
    member.fill("Repeat", OWN_PASSWORD)
    member.press("Enter")
    member.click("Set up second factor")
    key = shown_key(member)
    member.wait("document.querySelector('dialog[open] svg, dialog[open] canvas') !== null")
    submit(member, "Turn on", {"Code for the new key": totp(key), "Current password": OWN_PASSWORD})
    codes = take_recovery_codes(member)

    member.click("Log out")
    log_in(member, "bob", OWN_PASSWORD)
    member.fill("Code", codes[0])
    member.press("Enter")
    member.wait_for_text("Logged in as bob operator in shop", "nav")


def test_the_member_installs_a_vm_from_an_iso_and_schedules_its_backup(office: Office) -> None:
    member = office.member
    visit(member, "Images")
    act(member, "Upload image", "Upload", {"File": office.iso})
    done(member, "Upload image")
    install(member, "box", {"On node loss": "Restart"})

    member.click("Backups", ".tabs")
    act(member, "Schedule backups", "Save")
    member.wait_for_text("Schedules box-nightly")
    act(member, "Back up now", "Back up")
    done(member, "Back up box")
    member.wait_for_text("Restore", "tbody")


def test_the_member_deletes_the_vm_and_gets_it_back(office: Office) -> None:
    member = office.member
    written = console_counts(member)[-1]
    act(member, "Delete", "Delete")
    done(member, "Delete box")
    visit(member, "Trash")
    act(member, "Restore", "Restore")
    done(member, "Restore box")
    open_vm(member, "box")
    member.wait_for_text("Fail-over enabled")
    member.click("Start", "main")
    done(member, "Start box")
    assert counts_since_boot(member)[0] > written
    member.click("Backups", ".tabs")
    member.wait_for_text("Schedules box-nightly")


def test_the_first_line_tells_of_a_lost_host(office: Office, hosts: list[Host]) -> None:
    admin, member = office.admin, office.member
    install(member, "db", {})
    open_vm(member, "box")
    written = console_counts(member)[-1]
    visit(admin, "Overview")

    assert len(hosts[2].qemu_pids()) == 2
    hosts[2].cut_power()
    admin.wait_for_text("1 of its 2 VMs runs on node-", FIRST_LINE)
    assert re.match(r"node-c has been down since \d\d?:\d\d", admin.text(FIRST_LINE))
    assert "VM shop_db has no fail-over, and waits for node-c." in admin.text(FIRST_LINE)
    member.click("Overview", "nav")
    member.wait_for_text("VM shop_db has no fail-over", FIRST_LINE)
    member.wait_for_text("box warning Failed over from node-c", "tbody")
    open_vm(member, "box")
    assert counts_since_boot(member)[0] > written


def test_every_view_and_dialog_of_that_day_works_by_keyboard(office: Office) -> None:
    admin, member = office.admin, office.member
    vms = []
    for name in "box", "db":
        open_vm(member, name)
        vms.append(member.evaluate("location.hash"))
    member.click("Disks", ".tabs")
    member.wait_for_text("root", "tbody")
    assert "Grow" not in member.text("main"), "db's node is down"
    nodes = ("#/overview/node-a", "#/overview/node-c")
    dialogs = tour(admin, "admin", *nodes, *vms, "#/projects/shop", "#/backups/vault")
    assert {"Create VM", "Recover shop_db", "Remove node-c", "Drain node-a", "Add user"} <= set(
        dialogs
    )
    assert {"Create VM", "Change password"} <= set(tour(member, "member", *vms))


def test_the_administrator_recovers_a_vm_and_takes_the_host_back(
    office: Office, hosts: list[Host]
) -> None:
    admin, member = office.admin, office.member
    visit(admin, "Overview")
    act(admin, "Recover shop_db", "Recover", {"The host of node-c": True})
    done(admin, "Recover shop_db")
    admin.wait_for_text("Its 2 VMs run on node-", FIRST_LINE)
    open_vm(member, "db")
    assert counts_since_boot(member)[0] > 1

    hosts[2].boot()
    admin.wait_for_text("Nodes up 3 of 3", ".tiles")
    admin.click("node-c", "tbody")
    admin.click("Doctor", ".tabs")
    admin.wait_for_text("pool team", "main")
    admin.click("Logs", ".tabs")
    admin.wait(
        "document.querySelectorAll('tbody tr').length > 10 && document.querySelector('[aria-label=Level]') !== null"
    )
    assert hosts[2].succeeds("true")
    assert not hosts[2].qemu_pids()
