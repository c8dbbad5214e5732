"""Sites on the web page, in Chromium, before two real nodes that pair through it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.browser import Browser
from bench.processes import free_port
from novacron.data_directory import DataDirectory
from tests.integration.test_web_page import MARKUP, log_in, look, submit, visit
from tests.integration.test_web_page import browser as browser
from tests.integration.two_nodes import LocalNode, Pair, local_nodes, start_both
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

GRANTS = {"Storage": "1g", "Projects": "Default, shop", "Networks": "user", "May start": True}
ALERT = "dialog [role=alert]"


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    """Two single nodes, each with its own CA."""
    isolate_restic(tmp_path, monkeypatch)
    with ExitStack() as stack:
        nodes = []
        for site in ("main", "dr"):
            (tmp_path / site).mkdir()
            stack.enter_context(nothing_left(DataDirectory(tmp_path / site / "node")))
            [node] = stack.enter_context(local_nodes(tmp_path / site, "node"))
            node.settings |= {
                "system.name": f"{site}-1",
                "sites.port": str(free_port()),
                "dwcp.ass.founder": "true",
                "monitoring.alerts.interval": "5",
            }
            nodes.append(node)
        start_both(*nodes)
        yield nodes[0], nodes[1]


def go(browser: Browser, node: LocalNode, view: str = "sites") -> None:
    """Open a view of a node at which the browser is logged in."""
    browser.open(f"http://127.0.0.1:{node.ports['api']}/#/{view}")
    browser.wait_for_text(f"on {node.settings['system.name']}", "#navigation")


def press_in_row(browser: Browser, block: str, name: str, button: str) -> None:
    browser.wait(f"""{{
        const row = [...document.querySelectorAll('#site-{block} tr')]
            .find((one) => one.cells[0].innerText.split('\\n')[0] === {name!r});
        const control = [...row.querySelectorAll('a, button')].find((one) => one.innerText === {button!r});
        control.focus();
        document.activeElement === control
    }}""")
    browser.press("Enter")


def check(browser: Browser, expected: str, fields: dict[str, str | Path | bool]) -> None:
    submit(browser, "Check", fields)
    browser.wait_for_text(expected, "dialog")


def dismiss(browser: Browser, notice: str) -> None:
    browser.wait_for_text(notice, "#notices")
    browser.evaluate("document.querySelector('#notices').replaceChildren()")


def names(node: LocalNode) -> set[str]:
    return {vm["name"] for vm in node.ask("vms")["vms"]}


def test_a_second_site_needs_no_terminal(sites: Pair, browser: Browser, tmp_path: Path) -> None:
    main, dr = sites
    for node in sites:
        node.run("project", "create", "shop")
    for name, tag in (("db", "prod"), ("web", "prod"), ("shop_db", "eu"), ("shop_spare", "idle")):
        tiny = ("--memory", "64M", "--disk", "1M", "--no-start")
        main.run("vm", "create", name, "--tag", tag, *tiny)
    schedule_backups(main, tmp_path)
    pair_the_sites(browser, main, dr)
    move_out_of_a_schedule(browser, main)
    protect(browser, main)
    withhold_a_grant(browser, dr)
    # Without storage the rounds fail, and the copies become overdue during the next steps.
    dr.run("site", "edit", "main", "--storage", "none")
    migrate(browser, main, dr)
    show_markup_as_text(browser, main)
    look_at_overdue_copies(browser, main)
    look_with_other_roles(browser, main)
    try_a_copy(browser, dr)
    switch(browser, main, dr)
    promote(browser, main, dr)
    discard_and_revoke(browser, dr)


def schedule_backups(main: LocalNode, folder: Path) -> None:
    """No backup runs. The page must say when a VM leaves a schedule."""
    vault, password = quick_repository(folder / "vault"), folder / "password"
    password.write_text(PASSWORD)
    main.run("backup", "target", "add", "vault", str(vault), "--password-file", str(password))
    at = time.strftime("%H:%M", time.localtime(time.time() + 12 * 3600))
    for name in ("nightly", "shop_own"):
        main.run("backup", "schedule", name, "--all", "--to", "vault", "--at", at)


def move_out_of_a_schedule(browser: Browser, main: LocalNode) -> None:
    go(browser, main, "machines/shop_spare")
    browser.wait_for_text("No protection covers this VM")
    browser.click("Edit")
    submit(browser, "Save", {"Name": "default_spare"})
    browser.wait_for_text("shop_spare loses its backups by schedule shop_own", "dialog")
    browser.click("Save anyway")
    dismiss(browser, "spare loses its backups by schedule shop_own")
    visit(browser, "Audit log")
    browser.wait_for_text("shop_spare to spare", "main")
    visit(browser, "Sites")


def withhold_a_grant(browser: Browser, dr: LocalNode) -> None:
    dr.run("site", "edit", "main", "--projects", "default")
    go(browser, dr)
    browser.wait_for_text("Not every copy can be promoted")
    browser.wait_for_text("without a grant of project shop", "#site-held")
    assert "Every copy is current" not in browser.text()
    look(browser, "sites-grant")
    dr.run("site", "edit", "main", "--projects", "default,shop")


def pair_the_sites(browser: Browser, main: LocalNode, dr: LocalNode) -> None:
    log_in(browser, dr)
    visit(browser, "Sites")
    browser.wait_for_text("No site is paired")
    look(browser, "sites-empty")
    assert browser.evaluate("document.querySelector('#navigation').scrollHeight") <= 800
    browser.click("Add site")
    submit(browser, "Create token", {"Name": MARKUP})
    browser.wait_for_text("Name: use up to 63 letters", ALERT)
    submit(browser, "Create token", {"Name": " Main ", **GRANTS})
    token = browser.wait("document.querySelector('[name=secret]').value")
    browser.wait_for_text("which no other host reaches", "dialog")
    browser.press("Escape")
    browser.wait_for_text("main invited Its token expires", "#site-pairings")
    browser.wait(f"!document.body.outerHTML.includes({token!r})")

    log_in(browser, main)
    visit(browser, "Sites")
    browser.click("Join site")
    submit(browser, "Join", {"Name": "dr", "Token": token[:-9], **GRANTS})
    browser.wait_for_text("it is truncated", ALERT)
    look(browser, "site-join")
    submit(browser, "Join", {"Token": f"novacron site join NAME {token[:50]}\r\n{token[50:]}"})
    browser.wait_for_text("dr reachable", "#site-pairings")
    browser.click("dr", "#site-pairings")
    browser.wait_for_text("dr-1 up")
    browser.wait_for_text(
        "may do there Storage 1 GiB Pools The default pool Projects default, shop"
    )
    look(browser, "site")
    visit(browser, "Sites")


def protect(browser: Browser, main: LocalNode) -> None:
    browser.click("Protect VMs")
    check(browser, "Nothing is selected", {})
    check(browser, "Pool map: invalid mapping local", {"VMs": "db", "Pool map": "local"})
    check(browser, "not granted", {"Pool map": "local=vault"})
    maps = {"Pool map": "local = local", "Network map": "user=user"}
    check(browser, "db to dr, every 1 s", {"Name": "prod", "Interval": "1s", **maps})
    browser.fill("Limit", "50 mbit")
    assert "Save" not in browser.text("dialog"), "what has changed is checked again"
    check(browser, "prod (new)", {})
    assert not main.ask("site-status")["protections"]
    look(browser, "site-protect")
    browser.click("Save")
    browser.wait_for_text("db dr ok", "#site-sent")

    # The tag takes the place of the name, which it also covers.
    browser.click("Edit", "#site-protections")
    check(browser, "db, web to dr", {"VMs": " ", "Tags": "Prod", "Network map": " "})
    browser.click("Save")
    browser.wait_for_text("tag prod Pools: local=local Every 1 s", "#site-protections")
    [saved] = main.ask("site-status")["protections"]
    assert (saved["vms"], saved["network_map"]) == ([], {})
    assert saved["limit_bits_per_second"] == 50_000_000
    browser.click("Protect VMs")
    check(browser, "shop_db to dr, every 60 min", {"Project": "shop", "Interval": "1h"})
    browser.click("Save")
    browser.wait_for_text("shop_db dr ok", "#site-sent")
    browser.wait_for_text("web dr ok", "#site-sent")
    browser.wait_for_text("% load", "#site-protections")
    browser.wait_for_text("Every copy is current")

    press_in_row(browser, "sent", "shop_db", "shop_db")
    browser.click("Send now")
    submit(browser, "Send")
    wait_until(lambda: len(main.ask("site-copies/shop_db/rounds")["rounds"]) > 1, every=0.2)
    visit(browser, "Sites")


def migrate(browser: Browser, main: LocalNode, dr: LocalNode) -> None:
    go(browser, main, "machines/spare")
    browser.wait_for_text("No protection covers this VM")
    browser.click("Migrate")
    browser.wait_for_text("Maximum transfer size", "dialog")
    browser.wait_for_text("spare loses its backups by schedule nightly", "dialog")
    look(browser, "site-migrate")
    browser.fill("Pool map", "fast=local")
    browser.wait_for_text("but the VM uses local", ALERT)
    submit(browser, "Migrate", {"Destination": "Site dr: dr-1", "Pool map": "local=local"})
    browser.wait_for_text("spare loses its backups by schedule nightly", "dialog")
    browser.click("Migrate anyway")
    dismiss(browser, "Migrate spare done")
    browser.wait_for_text("VMs", "h1")
    wait_until(lambda: "spare" in names(dr) - names(main), every=0.2)


def show_markup_as_text(browser: Browser, main: LocalNode) -> None:
    """A real partner sends no such text or time, so the responses are changed in the page."""
    site, status = main.ask("sites/dr"), main.ask("site-status")
    [copy, *_] = status["sent"]
    copy |= {"why": MARKUP, "holder": MARKUP}
    status["sent"].append(copy | {"id": "0123abcd" + copy["id"][8:]})
    rounds = main.ask(f"site-copies/{copy['id']}/rounds")
    rounds["rounds"][0]["taken_at"] = 1e300
    site["nodes"][0]["name"] = site["granted"]["networks"][0] = MARKUP
    for path, answer in (("/sites/dr", site), ("/site-status", status), ("/rounds", rounds)):
        browser.mock_response(path, answer)
    for view, text in (
        ("sites", MARKUP),
        ("sites", f"{copy['name']} 0123abcd"),
        ("sites/dr", f"Networks {MARKUP}"),
        (f"sites/dr/sent/{copy['id']}", f"Holder {MARKUP} Rounds"),
    ):
        go(browser, main, view)
        browser.wait_for_text(text, "main")
        assert not browser.evaluate("document.querySelector('main img')")
    browser.evaluate("window.isMocked = true; location.reload()")
    browser.wait("!window.isMocked")


def look_at_overdue_copies(browser: Browser, main: LocalNode) -> None:
    wait_until(
        lambda: [one["state"] for one in main.ask("site-status")["sent"]].count("late") == 2,
        every=1,
    )
    go(browser, main)
    browser.wait_for_text("2 of 3 copies are overdue")
    browser.wait_for_text("db dr overdue", "#site-sent")
    browser.wait_for_text("storage", "#site-sent")
    look(browser, "sites")
    visit(browser, "Alerts")
    browser.wait_for_text("the copy of db at site dr is")
    browser.click("Open Sites")
    browser.wait_for_text("Sites", "h1")


def look_with_other_roles(browser: Browser, main: LocalNode) -> None:
    def change_to(name: str, *options: str) -> None:
        token = main.run("token", "create", name, *options).strip()
        browser.click("Log out")
        browser.fill("Token", token)
        browser.press("Enter")
        browser.wait_for_text("Logged in as", "#navigation")

    def is_quiet() -> bool:
        return not browser.evaluate("document.querySelector('main [role=alert]')")

    change_to("operator", "--role", "operator")
    browser.wait_for_text("dr reachable", "#site-pairings")
    assert not browser.evaluate("document.querySelector('main .changes')")
    for view, text in (("sites/dr", "Its copies here"), ("machines/db", "State overdue")):
        go(browser, main, view)
        browser.wait_for_text(text)
        assert is_quiet()
    browser.click("Migrate")
    dismiss(browser, "no other node is up")
    browser.click("Rounds")
    browser.wait_for_text("Received")
    assert is_quiet()

    change_to("viewer", "--role", "viewer")
    browser.wait_for_text("Received")
    visit(browser, "Sites")
    browser.wait_for_text("db dr overdue", "#site-sent")
    assert is_quiet()

    change_to("member", "--role", "viewer", "--project", "shop")
    browser.wait_for_text("requires a role in the whole cluster")
    assert "Sites" not in browser.text("#navigation")
    go(browser, main, "machines/shop_db")
    browser.wait_for_text("Copies at other sites Site dr State ok")
    look(browser, "vm-copies")
    assert is_quiet()
    assert not main.ask("audit?search=forbidden")["records"]
    browser.click("Log out")
    browser.wait_for_text("Token")
    log_in(browser, main)


def try_a_copy(browser: Browser, dr: LocalNode) -> None:
    go(browser, dr)
    browser.wait_for_text("db main overdue", "#site-held")
    look(browser, "sites-held")
    browser.click("Test copies")
    submit(browser, "Test", {"VMs": "db", "Wait for": "1s", "Network map": "lan=user"})
    browser.wait_for_text("no selected copy uses the network lan", ALERT)
    submit(browser, "Test", {"Network map": "user=user"})
    # The disk is empty, so no guest answers.
    browser.wait_for_text("Test copies failed", "#notices")
    browser.click("Report", "#notices")
    browser.wait_for_text("db on dr-1", "main tbody")
    dismiss(browser, "1 VM failed")
    look(browser, "site-report")
    visit(browser, "Tasks")
    browser.wait_for_text("Testing copies of main failed 1 VM failed")


def switch(browser: Browser, main: LocalNode, dr: LocalNode) -> None:
    visit(browser, "Sites")
    browser.click("Edit", "#site-pairings")
    submit(browser, "Save", {"Storage": "2 GiB"})
    browser.wait_for_text("of 2 GiB granted", "#site-pairings")
    assert dr.ask("sites/main")["grants"]["may_start"]

    go(browser, main)
    browser.click("Switch VMs")
    check(browser, "No write is lost", {"Project": "shop"})
    browser.wait_for_text("would stay stopped", "dialog")
    assert "shop_db" in names(main)
    browser.click("Switch")
    browser.wait_for_text("shop_db loses its backups by schedule nightly", "#notices")
    dismiss(browser, "Switch VMs done × 1 VM arrived, stopped")
    assert "shop_db" in names(dr)
    browser.wait_for_text("shop_db dr spare dr", "#site-away")
    press_in_row(browser, "protections", "prod", "Remove")
    browser.wait_for_text("web loses its copies at site dr", "dialog")
    browser.click("Remove")
    browser.wait("!document.querySelector('#site-protections').innerText.includes('tag prod')")
    wait_until(lambda: "shop_db" not in names(main), every=0.2)
    visit(browser, "Backups")
    browser.wait_for_text("No schedule of this site backs up shop_db at site dr, spare at site dr.")
    look(browser, "backups-away")


def promote(browser: Browser, main: LocalNode, dr: LocalNode) -> None:
    go(browser, dr)
    # Since the switch, dr both sends a copy of this VM and holds the former one.
    press_in_row(browser, "sent", "shop_db", "shop_db")
    browser.wait_for_text("At site main")
    visit(browser, "Sites")
    press_in_row(browser, "held", "db", "Promote")
    check(browser, "Site main still responds", {})
    assert "Check" in browser.text("dialog .footer")
    browser.evaluate("document.querySelector('[name=at]').value = '2001-01-01T08:00'")
    check(browser, "no round up to that time", {"Force": True})
    browser.press("Escape")

    main.kill()
    browser.wait_for_text("main unreachable", "#site-pairings")
    press_in_row(browser, "held", "db", "db")
    browser.wait_for_text("Received")
    look(browser, "site-copy")
    first, _, *_ = dr.ask("site-copies/db/rounds")["rounds"]
    browser.evaluate("document.querySelector('tbody tr:last-child button:last-child').focus()")
    browser.press("Enter")
    check(browser, "not granted pool vault", {"Pool map": "local=vault"})
    check(
        browser,
        "network lan is not granted",
        {"Pool map": "local=local", "Network map": "user=lan"},
    )
    loss = "Everything that db wrote after the time above will be lost"
    check(browser, loss, {"Network map": "user=user"})
    look(browser, "site-promote")
    # From the plan, Tab leads to the consent, without which nothing happens.
    browser.press("Tab")
    assert browser.evaluate("document.activeElement.caption").startswith("I accept")
    browser.click("Promote")
    assert browser.evaluate("document.querySelector('dialog :invalid[type=checkbox]') !== null")
    submit(browser, "Promote", {"I accept": True})
    dismiss(browser, "Promote db done × 1 VM arrived, stopped")
    promotions = [one for one in dr.ask("tasks")["tasks"] if one["kind"] == "site.promote"]
    [real] = [one["result"] for one in promotions if not one["result"]["dry_run"]]
    assert real["vms"][0]["copied_at"] <= first["received_at"]
    assert "db" in names(dr)


def discard_and_revoke(browser: Browser, dr: LocalNode) -> None:
    visit(browser, "Sites")
    press_in_row(browser, "held", "web", "Discard")
    browser.wait_for_text("deleted permanently", "dialog")
    browser.click("Discard")
    browser.wait("!document.querySelector('#site-held').innerText.includes('web')")
    assert "web" not in [one["name"] for one in dr.ask("site-status")["held"]]
    browser.click("Revoke")
    submit(browser, "Revoke")
    browser.wait_for_text("main revoked", "#site-pairings")
    browser.click("main", "#site-pairings")
    browser.click("New token")
    submit(browser, "Create token")
    browser.wait_for_text("Token for site main", "body")
    assert dr.ask("sites/main")["grants"]["storage_bytes"] == 2 << 30
