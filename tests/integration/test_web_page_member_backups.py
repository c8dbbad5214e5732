"""A member's schedules, deletions and restores on the web page, and the upkeep of a target."""

import time

import pytest

from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, log_in, log_in_as_member, look, submit, visit
from tests.integration.test_web_page import hosts as hosts
from tests.integration.test_web_page_projects import RELOAD_ACCESS, confirm, controls
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

SMALL = ("--memory", "64M", "--disk", "1M", "--no-start")


def test_a_member_schedules_deletes_and_restores_backups(hosts, browser, tmp_path, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    node = prepare(hosts, tmp_path)
    log_in(browser, node)
    keep_up_the_target(browser)
    log_in_as_member(browser, node, "shop")
    schedule_a_vm(browser, node)
    back_up_and_delete(browser, node)
    restore_a_deleted_vm(browser, node)
    denied = node.ask("audit?outcome=denied&search=backup")["records"]
    # The administrator's page may have had a request on its way when it logged out.
    assert not [one for one in denied if one["actor"] != "anonymous"]
    give_away_the_backups_of_a_deleted_project(browser, node)


def prepare(hosts, tmp_path):
    node, other = hosts
    node.settings["dwcp.ass.founder"] = "true"
    node.start()
    other.start(node)
    wait_until(lambda: [one["status"] for one in node.ask("cluster/nodes")["nodes"]] == ["up"] * 2)
    (password := tmp_path / "password").write_text(PASSWORD)
    vault = str(quick_repository(tmp_path / "vault"))
    node.run("backup", "target", "add", "vault", vault, "--password-file", str(password))
    node.run("project", "create", "shop")
    for name in ("shop_db", "shop_web"):
        node.run("vm", "create", name, *SMALL, "--node", "node-a")
    not_soon = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    node.run("backup", "schedule", "everything", "--all", "--at", not_soon)
    return node


def visit_backups(browser):
    """The status arrives later than the rest, and moves it."""
    visit(browser, "Backups")
    browser.wait_for_text("Checked from", "#backup-vms")


def keep_up_the_target(browser):
    visit_backups(browser)
    browser.click("vault", "#backup-targets")
    browser.click("Prune")
    submit(browser, "Prune")
    done(browser, "Prune vault")
    browser.click("Unlock")
    look(browser, "dialog-unlock")
    submit(browser, "Unlock")
    browser.wait_for_text("It has no locks.", "dialog")
    browser.click("Close")


def schedule_a_vm(browser, node):
    browser.wait_for_text("Back up a VM")
    assert not {"Prune", "Unlock", "Restore all"} & controls(browser, "button")
    visit(browser, "VMs")
    browser.click("db")
    browser.click("Backups", "main")
    browser.click("Schedule backups")
    browser.wait_for_text("It keeps every backup, because project shop", "dialog")
    look(browser, "dialog-member-schedule")
    submit(browser, "Save", {"Days": "Funday"})
    browser.wait_for_text("Days: funday is no weekday", "dialog [role=alert]")
    confirm(browser, "Save", {"Days": time.strftime("%A", time.localtime(time.time() + 3 * 86400))})
    browser.wait_for_text("Schedules everything, db-nightly")
    look(browser, "member-vm-backups")
    browser.click("Schedule backups")
    submit(browser, "Save")
    browser.wait_for_text("Name: a schedule has this name already", "dialog [role=alert]")
    browser.click("Cancel")

    browser.click("All schedules")
    browser.wait_for_text("Checked from", "#backup-vms")
    browser.wait_for_text("everything to vault Set by an administrator", "#backup-schedules")
    assert browser.evaluate("document.querySelectorAll('#backup-schedules button').length") == 3
    browser.click("Pause")
    confirm(browser, "Pause")
    browser.wait_for_text("db-nightly paused")
    look(browser, "member-backups")
    browser.click("Resume")
    confirm(browser, "Resume")
    [_, own] = node.ask("backup-schedules")["schedules"]
    assert (own["name"], own["vms"], own["keep_daily"]) == ("shop_db-nightly", ["shop_db"], 0)


def back_up_and_delete(browser, node):
    vms = [
        {key: node.ask(f"vms/shop_{one}")[key] for key in ("id", "name")} for one in ("db", "web")
    ]
    vms.append({"id": "gone", "name": "shop_gone"})
    browser.evaluate(
        f"import('./web/parts/backup-forms.js').then((one) => one.backUpMany({vms})), 1"
    )
    submit(browser, "Back up")
    browser.wait_for_text("1 of 3 VMs failed: gone", "#notices")
    browser.click("Close", "#notices")
    browser.click("vault", "#backup-targets")
    browser.wait_for_text("Replace", "tbody")
    assert "Delete" not in controls(browser, "button")

    node.run("project", "edit", "shop", "--allow", "delete-backups")
    visit_backups(browser)
    browser.click("Edit")
    submit(browser, "Save", {"Keep last": "3"})
    browser.wait_for_text("db keeps its backups by schedule", "dialog")
    confirm(browser, "Save anyway")
    browser.wait_for_text("3 last", "#backup-schedules")
    browser.click("vault", "#backup-targets")
    browser.evaluate(RELOAD_ACCESS)
    browser.click("Delete", "tbody")
    confirm(browser, "Delete")
    browser.wait("document.querySelectorAll('tbody tr').length === 1")


def restore_a_deleted_vm(browser, node):
    [backup] = node.ask("backup-targets/vault/backups")["backups"]
    node.run("vm", "delete", backup["vm"])
    visit_backups(browser)
    browser.click("Restore a deleted VM")
    browser.wait_for_text("Live restore", "dialog")
    look(browser, "dialog-restore-deleted")
    submit(browser, "Restore", {"Node": "node-b", "Live restore": True})
    done(browser, "Restore a deleted VM")
    vm = node.ask(f"vms/{backup['vm']}")
    assert (vm["node"], vm["state"]) == ("node-b", "running")
    wait_until(lambda: not node.ask(f"vms/{vm['id']}").get("live_restore"))
    browser.evaluate(f"location.hash = '#/machines/{vm['id']}/backups'")
    browser.click("Attach", "tbody")
    confirm(browser, "Attach")
    browser.click("Detach backup")
    browser.wait_for_text("Unmount the disk in the guest first", "dialog")
    look(browser, "dialog-detach-backup")
    node.run("vm", "stop", backup["vm"], "--force")


def give_away_the_backups_of_a_deleted_project(browser, node):
    node.run("project", "create", "lab")
    node.run("vm", "create", "lab_pay", *SMALL, "--node", "node-a")
    node.run("backup", "create", "lab_pay")
    node.run("vm", "delete", "lab_pay")
    node.run("project", "delete", "lab")
    browser.click("Cancel")
    browser.click("Log out")
    browser.wait_for_text("Token")
    log_in(browser, node)
    visit_backups(browser)
    browser.click("vault", "#backup-targets")
    browser.wait_for_text("In no project", "tbody")
    browser.click("Give to a project")
    browser.wait_for_text("Of VM lab_pay (1 backup)", "dialog")
    look(browser, "dialog-give-backups")
    confirm(browser, "Give", {"Backups": "All made in project lab", "To project": "shop"})
    browser.wait_for_text("Project shop now has 1 backup of shop_pay", "#notices")
    browser.wait("!document.querySelector('tbody').innerText.includes('In no project')")
