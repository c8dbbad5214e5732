"""Plans and promises on the web page, in Chromium, before a real node."""

from __future__ import annotations

import json
from typing import Any

import pytest

from bench.browser import Browser
from tests.integration import test_web_page
from tests.integration.test_web_page import MARKUP, done, log_in, look, visit
from tests.integration.test_web_page_vms import ALERT, DIALOG, SMALL, act, choose, closed, open_vm
from tests.integration.two_nodes import LocalNode, Pair

pytestmark = pytest.mark.slow
browser, hosts = test_web_page.browser, test_web_page.hosts

PLAN = "dialog [aria-label=Plan]"
NO_PLAN = {"effects": [], "omitted": 0, "refusal": None, "unknown": [], "notes": []}


def test_the_page_shows_what_holds_and_what_a_change_would_end(
    hosts: Pair, browser: Browser
) -> None:
    node = hosts[0]
    node.start()
    node.run("vm", "create", "db", *SMALL, "--protect", "--autostart=always")
    node.run("vm", "create", "cache", *SMALL)
    node.run("vm", "create", "web", *SMALL, "--protect", "--after=db", "--near=cache")
    node.run("vm", "delete", "cache")
    log_in(browser, node)
    show_what_holds(browser)
    ask_only_about_a_form_that_ends_something(browser, node)
    ask_about_a_refusal(browser)
    ask_once_for_many_vms(browser, node)
    show_the_plan_of_a_deletion_and_undo_it(browser, node)
    ask_about_a_button(browser, node)
    go_ahead_without_a_plan(browser, node)


def answer_plans(browser: Browser, answer: dict[str, Any], status: int = 200) -> None:
    browser.evaluate(f"""{{
        window.realFetch ??= fetch;
        const answer = () => new Response({json.dumps(json.dumps(answer))}, {{status: {status}}});
        fetch = async (url, more) => url.includes('/plans/') ? answer() : realFetch(url, more);
    }}""")


def show_what_holds(browser: Browser) -> None:
    open_vm(browser, "web")
    browser.wait_for_text("Why: there is no VM cache", ".promises li")
    browser.wait_for_text("holds Protection from deletion", ".promises")
    look(browser, "vm-promises")
    browser.click("Disks", ".tabs")
    browser.wait_for_text("Why: there is no VM cache", "main .banner")


def ask_only_about_a_form_that_ends_something(browser: Browser, node: LocalNode) -> None:
    open_vm(browser, "db")
    act(browser, "Edit", "Save", {"Description": "harmless"})
    closed(browser)
    assert node.ask("vms/db")["description"] == "harmless"

    act(browser, "Edit", "Save", {"Start at boot": "Never"})
    browser.wait_for_text("db loses autostart", PLAN)
    assert browser.evaluate(f"document.activeElement.matches({PLAN!r})")
    look(browser, "dialog-plan-of-a-form")
    browser.press("Enter")
    # The consent is to the plan that was shown, and not to that of other values.
    choose(browser, {"Protect": False})
    browser.click("Save anyway")
    browser.wait_for_text("db loses protection from deletion", PLAN)
    assert [node.ask("vms/db")[key] for key in ("autostart", "protect")] == ["always", True]
    choose(browser, {"Start at boot": "Always", "Description": "unprotected"})
    browser.click("Save")
    browser.click("Save anyway")
    closed(browser)
    assert [node.ask("vms/db")[key] for key in ("autostart", "protect")] == ["always", False]
    assert browser.text("#notices") == ""


def ask_about_a_refusal(browser: Browser) -> None:
    act(browser, "Edit", "Save", {"Name": "web"})
    browser.wait_for_text("This would be refused", ALERT)
    look(browser, "dialog-plan-refused")
    browser.click("Save")
    browser.wait_for_text("web", "dialog .footer [role=alert]")
    assert "would be refused" not in browser.text(DIALOG)
    browser.click("Cancel")


def ask_once_for_many_vms(browser: Browser, node: LocalNode) -> None:
    node.run("vm", "edit", "db", "--protect")
    visit(browser, "VMs")
    browser.click("Select all")
    act(browser, "Settings", "Save", {"Protection": "Off"})
    browser.wait_for_text("db loses protection from deletion web loses protection", PLAN)
    assert [node.ask(f"vms/{name}")["protect"] for name in ("db", "web")] == [True, True]
    browser.click("Save anyway")
    done(browser, "Settings of 2 VMs")
    assert [node.ask(f"vms/{name}")["protect"] for name in ("db", "web")] == [False, False]


def show_the_plan_of_a_deletion_and_undo_it(browser: Browser, node: LocalNode) -> None:
    open_vm(browser, "db")
    browser.click("Delete", "header")
    for line in "db goes to the trash", "db loses autostart", "web loses its start after db":
        browser.wait_for_text(line, PLAN)
    look(browser, "dialog-plan-of-a-deletion")
    choose(browser, {"Delete permanently": True})
    browser.wait_for_text("db loses disk root permanently", PLAN)
    choose(browser, {"Delete permanently": False})
    browser.wait_for_text("db loses disk root to the trash", PLAN)
    # A loss that has arisen since the dialog opened needs another click.
    node.run("vm", "snapshot", "db", "late")
    browser.click("Delete")
    browser.wait_for_text("db loses snapshot late", PLAN)
    browser.click("Delete anyway")
    done(browser, "Delete db")

    visit(browser, "Trash")
    act(browser, "Restore", "Restore")
    done(browser, "Restore db")
    assert (node.ask("vms/db")["autostart"], node.ask("vms/web")["after"]) == ("always", ["db"])


def ask_about_a_button(browser: Browser, node: LocalNode) -> None:
    loss = {"vm": "db", "vm_id": "1", "outcome": "ends", "kind": "port", "subject": ""}
    answer_plans(browser, NO_PLAN | {"effects": [loss | {"text": f"db loses {MARKUP}"}]})
    open_vm(browser, "db")
    browser.click("Start", "header")
    browser.wait_for_text(f"db loses {MARKUP}", PLAN)
    look(browser, "dialog-plan-of-a-button")
    browser.press("Escape")
    closed(browser)
    assert node.ask("vms/db")["wanted"] == "stopped"
    browser.click("Start", "header")
    browser.click("Go ahead")
    done(browser, "Start db")
    assert node.ask("vms/db")["state"] == "running"


def go_ahead_without_a_plan(browser: Browser, node: LocalNode) -> None:
    answer_plans(browser, {"code": "api.no_route", "detail": "there is nothing at /plans"}, 404)
    unknown = "Could not be checked: the node runs a release that makes no plans"
    browser.click("Stop", "header")
    choose(browser, {"Force": True})
    browser.wait_for_text(unknown, PLAN)
    browser.click("Stop")
    done(browser, "Stop db")
    act(browser, "Edit", "Save", {"Start at boot": "Never"})
    browser.wait_for_text(f"db loses autostart {unknown}", "#notices")
    assert node.ask("vms/db")["autostart"] == "never"
