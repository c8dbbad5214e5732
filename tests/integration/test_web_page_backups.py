"""Backups on the web page, in Chromium, before a real node in its own network namespace."""

from pathlib import Path

import pytest

from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, log_in, log_in_as_member, look, submit, visit
from tests.integration.test_web_page_networks import node as node
from tests.lab.privilege import needs_lab
from tests.vm.backups.repositories import PASSWORD, quick_repository

pytestmark = [needs_lab, pytest.mark.slow]


def act_on_backup(browser, verb, fields=None):
    browser.click(verb, "tbody")
    title = browser.wait("document.querySelector('dialog[open]').ariaLabel")
    submit(browser, verb, fields)
    done(browser, " ".join(title.split()))


def test_backups_need_no_terminal(node, browser, tmp_path):
    vault = str(quick_repository(tmp_path / "<img src=x>"))
    log_in(browser, node)
    visit(browser, "VMs")
    browser.click("Create VM")
    submit(
        browser, "Create", {"Name": "db", "Memory": "64M", "Disk size": "1M", "Start after": False}
    )
    done(browser, "Create VM")
    browser.click("db")
    browser.click("Edit")
    submit(browser, "Save", {"Tags": "Prod, eu", "Description": "<img src=x>"})
    browser.wait_for_text("Tags eu, prod")
    browser.wait_for_text("Description <img src=x> Created")
    browser.click("Edit")
    assert browser.wait("document.querySelector('[name=description]').value") == "<img src=x>"
    submit(browser, "Save", {"Tags": "prod", "Description": " "})
    browser.wait_for_text("Tags prod")
    assert node.ask("vms/db")["description"] == ""

    visit(browser, "Backups")
    browser.click("Add target")
    submit(browser, "Add", {"Name": "vault", "Location": vault, "Password": "other"})
    browser.wait_for_text("wrong password", "dialog [role=alert]")
    submit(browser, "Add", {"Password": PASSWORD})
    browser.wait_for_text("<img src=x>", "#backup-targets")
    browser.wait_for_text("No schedule covers db")
    browser.click("Create schedule")
    submit(
        browser,
        "Save",
        {"Name": "nightly", "VMs": "db", "Tags": "prod", "Days": "Sat, sun", "Verify": "Weekly"},
    )
    browser.wait_for_text("Verifies weekly")
    browser.wait_for_text("7 daily, 4 weekly")
    browser.wait_for_text("db, tag prod")
    browser.wait_for_text("db no backup vault None Never nightly", "#backup-vms")

    browser.click("db", "#backup-vms")
    browser.click("Back up now")
    submit(browser, "Back up")
    done(browser, "Back up db")
    act_on_backup(browser, "Verify")
    browser.wait_for_text("intact", ".grid")
    browser.click("Restore", "tbody")
    assert browser.wait("document.querySelector('dialog [name=name]').value") == "db-restored"
    browser.click("Cancel")
    look(browser, "vm-backups")
    visit(browser, "Backups")
    browser.wait_for_text("Every VM is backed up")
    browser.wait_for_text("iB", "#backup-targets")
    look(browser, "backups")
    Path(vault).rename(tmp_path / "unmounted")
    browser.click("Check again")
    browser.wait_for_text("db unknown vault unreachable Unknown nightly", "#backup-vms")
    browser.wait_for_text("unreachable", "#backup-targets")
    look(browser, "backups-unreachable")
    (tmp_path / "unmounted").rename(vault)
    browser.click("Pause")
    submit(browser, "Pause")
    browser.wait_for_text("Only a paused schedule covers db")
    browser.click("Delete")
    submit(browser, "Delete")
    browser.wait_for_text("No schedules")

    browser.click("vault", "#backup-targets")
    act_on_backup(browser, "Delete")
    browser.wait_for_text("No backups yet")
    browser.click("Back up a VM")
    submit(browser, "Back up", {"VM": "db"})
    done(browser, "Back up to vault")
    browser.wait_for_text("full", "tbody")
    look(browser, "backup-target")
    browser.click("Attach", "tbody")
    submit(browser, "Attach")
    browser.wait_for_text("db is not running", "dialog [role=alert]")
    browser.click("Cancel")
    for verb, fields in (
        ("Verify", {}),
        ("Restore", {"Name": "copy"}),
        ("Replace", {}),
        ("Delete", {}),
    ):
        act_on_backup(browser, verb, fields)
    browser.wait_for_text("No backups yet")
    assert node.ask("vms/copy")["state"] == "stopped"

    node.run("project", "create", "shop")
    node.run("vm", "create", "shop_db", "--memory", "64M", "--disk", "1M", "--no-start")
    log_in_as_member(browser, node, "shop")
    browser.click("Back up a VM")
    assert "Verify all" not in browser.text()
    submit(browser, "Back up", {"VM": "db"})
    done(browser, "Back up to vault")
    act_on_backup(browser, "Restore", {"Name": "copy"})
    assert node.ask("vms/shop_copy")["state"] == "stopped"
    visit(browser, "Backups")
    browser.wait_for_text("No schedule covers copy, db.")
    assert not node.ask("audit?search=forbidden")["records"]
