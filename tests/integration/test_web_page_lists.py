"""The list of many VMs: exact filters, its address, its density, and what a bulk action hits."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.api.page_lists import node_with_vms
from bench.browser import Browser
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, look, submit, visit

pytestmark = pytest.mark.slow

NAMES = "[...document.querySelectorAll('td[data-title=Name]')].map((one) => one.innerText)"
HEADS = "[...document.querySelectorAll('th button')].map((one) => one.innerText)"
SEARCH = "document.querySelector('main [type=search]')"
ROWS_IN_SIGHT = "[...document.querySelectorAll('tbody tr')].filter((one) => one.getBoundingClientRect().bottom <= innerHeight).length"


@pytest.fixture
def page(browser: Browser, tmp_path: Path) -> Iterator[Browser]:
    """The list of 240 VMs, of which every fourth is tagged prod and the next preprod."""
    with node_with_vms(tmp_path / "node" / "data", 240) as node:
        token = (node.data_dir / "secrets/admin.token").read_text().strip()
        browser.log_in(f"http://{node.address('rest')}/", token)
        visit(browser, "VMs")
        browser.wait_for_text("1–50 of 240")
        yield browser


def enter(page: Browser, text: str) -> None:
    page.evaluate(f"{SEARCH}.focus(); {SEARCH}.select()")
    page.type(text)


def pick(page: Browser, label: str, text: str) -> None:
    page.evaluate(f"""{{
        const control = document.querySelector('main select[aria-label={label}]');
        [...control].find((one) => one.text === {text!r}).selected = true;
        control.dispatchEvent(new Event('change'));
    }}""")


def picked(page: Browser, label: str) -> str:
    control = f"document.querySelector('main select[aria-label={label}]')"
    return page.evaluate(f"{control}.selectedOptions[0].text")


def request(page: Browser, method: str, route: str, body: object = None):
    """As another client would."""
    options = {"method": method, "headers": {"content-type": "application/json"}}
    options |= {"body": json.dumps(body)} if body else {}
    response = page.evaluate(f"fetch('api/v1/{route}', {json.dumps(options)}).then((one) => one.json())")  # fmt: skip
    assert "instance" not in response, response
    return response


def check_filters(page: Browser) -> None:
    for typed, count in {
        "prod": 120,
        "tag:prod": 60,
        "TAG: Prod": 60,
        "tag=prod": 60,
        "tag:pro": 0,
        "tag:prod,test": 120,
        "tag:prod, test": 120,
        "tag:prod tag:test": 0,
        "-tag:prod": 180,
        'tag:"prod" state:stopped project:default': 60,
        "tag:prod state:running": 0,
        "tag:prod vm-23": 2,
        "tag:prod host:elsewhere": 0,
        "tag:prod, host:elsewhere": 0,
        "tag:prod,state:running": 0,
        "tag:prod , state:stopped": 60,
        "tag:prod,test, -tag:test": 60,
        "-tag: state:running": 0,
        "tga:prod": 0,
    }.items():
        enter(page, typed)
        assert page.text(".list-tools small") == f"{count} of 240", typed
    page.wait_for_text("The filters of this list are tag:, node:")
    page.click("Show all")
    page.wait_for_text("1–50 of 240")
    assert page.evaluate(f"{SEARCH}.value") == ""

    pick(page, "Tag", "dev")
    assert page.evaluate(f"{SEARCH}.value") == "tag:dev"
    enter(page, "tag:prod,dev")
    assert picked(page, "Tag") == "As typed"
    page.click("prod", "tbody")
    page.wait_for_text("1–50 of 60")
    node = page.text("td[data-title=Node]")
    page.click(node, "tbody")
    page.wait(f"{SEARCH}.value === 'tag:prod node:{node}'")
    assert (picked(page, "Tag"), picked(page, "Node")) == ("prod", node)


def check_address(page: Browser) -> None:
    enter(page, "tag:prod")
    page.click("Name")
    page.click("Columns")
    for column in "Uptime", "Memory size":
        page.evaluate(f"[...document.querySelectorAll('.columns label')].find((one) => one.innerText === {column!r}).click()")  # fmt: skip
    look(page, "list-columns")
    page.click("Next")
    names, heads = page.evaluate(NAMES), page.evaluate(HEADS)
    assert names == [f"vm-{number}" for number in range(36, -1, -4)]
    assert (heads[-1], "Uptime" in heads) == ("Memory size", False)
    assert page.evaluate("location.hash").startswith("#/machines?q=tag:prod&sort=-name&columns=")
    page.click("vm-36", "tbody")
    page.wait_for_text("vm-36", "h1")
    for step in "history.back()", "window.isOld = true; location.reload()":
        page.evaluate(step)
        page.wait("!window.isOld")
        page.wait_for_text("51–60 of 60")
        assert (page.evaluate(NAMES), page.evaluate(HEADS)) == (names, heads)
        assert (page.evaluate(f"{SEARCH}.value"), picked(page, "Tag")) == ("tag:prod", "prod")
    page.evaluate("location.hash = '/machines?sort=gone&page=-3&columns=gone'")
    page.wait_for_text("1–50 of 240")
    assert page.evaluate(HEADS) == ["Name"]
    visit(page, "VMs")


def check_density(page: Browser) -> None:
    page.wait(f"{HEADS}.length > 1")
    look(page, "list-usual")
    page.click("Dense")
    look(page, "list-dense")
    page.resize(1440, 900)
    page.evaluate("scrollTo(0, 0)")
    page.wait(f"{ROWS_IN_SIGHT} >= 30")


def check_bulk_action(page: Browser) -> None:
    page.click("Select all")
    page.wait_for_text("240 selected")
    enter(page, "tag:prod")
    page.wait_for_text("60 selected")
    tagged = [f"vm-{number}" for number in range(0, 240, 4)]
    for verb in "Start", "Stop", "Restart", "Snapshot", "Settings", "Delete", "Tags":
        page.click(verb, ".selection")
        page.wait_for_text("60 VMs on ", "dialog[open] .targets")
        assert page.text("dialog[open] .targets").partition(": ")[2].split(", ") == tagged, verb
        if verb != "Tags":
            page.click("Cancel")
    look(page, "dialog-of-many-vms")
    # One selected VM leaves the filter, and two enter it, while the dialog is open.
    for name, tag in ("vm-0", "dev"), ("vm-1", "prod"), ("vm-2", "prod"):
        request(page, "PATCH", f"vms/{name}", {"tags": [tag]})
    page.wait_for_text("61 of 240", ".list-tools")
    submit(page, "Save", {"Add tags": "hit"})
    page.wait_for_text("No longer in the list, and left alone: vm-0", "#notices")
    done(page, "Tags of 60 VMs")
    assert {vm["name"] for vm in request(page, "GET", "vms?tag=hit")["vms"]} == {*tagged[1:]}


def check_promises(page: Browser) -> None:
    enter(page, "promise:broken")
    page.wait_for_text("No matches")
    enter(page, "tag:hit")
    request(page, "PATCH", "vms/vm-5", {"away_from": ["vm-6"]})
    enter(page, "vm-")
    pick(page, "Promises", "Does not hold")
    page.wait_for_text("Does not hold: ", "tbody")
    assert page.evaluate(NAMES) == ["vm-5"]
    look(page, "list-broken-promises")
    enter(page, "vm-")
    page.mock_response("/cluster/vm-checks", None)
    enter(page, "-promise:broken")
    page.wait_for_text("The VMs could not be checked")
    assert page.evaluate(NAMES) == []


def test_the_list_of_many_vms(page: Browser) -> None:
    check_filters(page)
    check_address(page)
    check_density(page)
    check_bulk_action(page)
    check_promises(page)
