"""The page's search, a host's use and VMs, and the top and the history of a VM's page."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.browser import Browser
from tests.integration.joining_nodes import Machine
from tests.integration.layout import cut_off
from tests.integration.test_web_page import MARKUP, log_in_as_member, look, open_browser, visit
from tests.integration.test_web_page_hosts import go, log_in, machines

pytestmark = pytest.mark.slow

SMALL = ("--disk=1M", "--memory=64M", "--no-start")
ACTIVE = "document.getElementById(document.activeElement.getAttribute('aria-activedescendant'))"
NAMES = "[...document.querySelectorAll('[role=option] strong')].map((one) => one.textContent)"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with machines(tmp_path_factory.mktemp("finder"), "node-a", "node-b") as (a, b):
        a.run("pki", "init")
        a.start()
        b.join(a)
        b.start(a)
        a.run("project", "create", "shop")
        a.run("vm", "create", "web", *SMALL, "--on=node-a", "--tag=preprod")
        a.run("vm", "create", "db", *SMALL, "--on=node-b", "--tag=prod")
        a.run("vm", "create", "till", *SMALL, "--project=shop", "--on=node-b", "--tag=prod")
        yield a


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with open_browser(tmp_path_factory.mktemp("browser")) as opened:
        opened.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        yield opened


@pytest.fixture
def page(node: Machine, browser: Browser) -> Browser:
    log_in(browser, node)
    return browser


def find(page: Browser, text: str) -> list[str]:
    """Type into the search, which is opened if need be, and return the names of all results."""
    page.press("k", control=True)
    page.evaluate("document.activeElement.select()")
    page.type(text)
    page.wait("!/Searching|so far/.test(document.querySelector('#finder-status').innerText)")
    return list(page.evaluate(NAMES))


def look_wide(page: Browser, name: str) -> None:
    look(page, name)
    for scheme in ("dark", "light"):
        page.resize(1440, 900, scheme)
        if folder := os.environ.get("SCREENSHOTS"):
            Path(folder, f"{name}-{scheme}-wide.png").write_bytes(page.screenshot())


def test_the_keyboard_finds_vms_hosts_and_tasks_of_all_nodes(node: Machine, page: Browser) -> None:
    db = node.ask("vms/db")
    mac = db["nics"][0]["mac"]
    for text in (db["id"], db["id"][:8], mac, mac.upper().replace(":", "-"), mac.replace(":", "")):
        assert find(page, text) == ["db"], text
    assert find(page, "tag:prod") == ["prod", "db", "shop_till"]
    assert find(page, "prod") == ["prod", "preprod", "db", "shop_till", "web"]
    look_wide(page, "finder")
    for key, name in (("ArrowUp", "web"), ("ArrowDown", "prod"), ("ArrowDown", "preprod")):
        page.press(key)
        assert page.evaluate(f"{ACTIVE}.firstChild.textContent") == name
    page.press("ArrowUp")
    page.press("Enter")
    page.wait("location.hash === '#/machines?q=tag:prod&project=*'")
    page.wait_for_text("shop_till", "tbody")

    # Enter may come before the results.
    for text in ("node-b", "db"):
        page.press("k", control=True)
        page.type(text)
        page.press("Enter")
        page.wait(f"document.querySelector('h1').firstChild.textContent === {text!r}")
    [task] = node.ask("cluster/tasks?subject=db&kind=vm.create")["elsewhere"]
    assert find(page, task["id"][:8]) == find(page, "create db") == [task["title"]]
    page.evaluate(f"{ACTIVE}.click()")
    page.wait_for_text(task["title"], "h1")

    page.click("Find anything", "nav")
    assert find(page, MARKUP) == []
    assert page.evaluate("document.activeElement.ariaExpanded") == "false"
    look(page, "finder-empty")
    page.press("Escape")
    page.wait("!document.querySelector('dialog') && document.activeElement.matches('.find')")


def test_an_exact_address_comes_first_among_a_thousand_vms(page: Browser) -> None:
    vms = [
        {"id": f"{n:08x}", "name": f"web-{n}", "state": "running", "node": "node-a"}
        | {"addresses": [f"10.0.{n // 250}.{250 - n % 250}", f"fd00::{n:x}"]}
        for n in range(1000)
    ]
    silent = [{"name": "node-c", "status": "unknown"}]
    page.mock_response("/cluster/vms", {"vms": vms, "elsewhere": [], "nodes": silent})
    for text in ("10.0.3.1", " 10.0.3.1/24", "https://10.0.3.1:8443/x", "[FD00:0::03E7]:22"):
        assert find(page, text)[0] == "web-999", text
    assert find(page, "web-7")[:3] == ["web-7", "web-70", "web-71"]
    assert "VMs: 40 of 111" in page.text("dialog")
    assert "Cannot search the VMs of node-c." in page.text("dialog")
    page.press("ArrowUp")
    assert page.evaluate("document.querySelector('[role=listbox]').scrollTop") > 0
    look(page, "finder-many")


def test_a_member_finds_only_the_things_of_the_project(node: Machine, page: Browser) -> None:
    log_in_as_member(page, node, "shop")
    db = node.ask("vms/db")
    for text in ("db", db["id"], db["nics"][0]["mac"], "preprod", "node-b"):
        assert find(page, text) == [], text
    assert page.text("#finder-status") == "Nothing in project shop matches."
    assert find(page, "prod") == ["prod", "till"]
    assert len(find(page, "create")) == 1
    page.evaluate("localStorage.clear()")


def test_hosts_show_real_use_beside_allocation_and_list_their_vms(
    node: Machine, page: Browser
) -> None:
    page.wait("document.querySelectorAll('[data-title=\"CPU in use\"] progress').length === 2")
    listed = node.ask("cluster/nodes")
    listed["nodes"][0] |= {"cpus": 2, "cpus_limit": 16, "cpus_committed": 1, "memory_bytes": 2**33}
    listed["nodes"][0]["condition"]["usage"] = {"cpu_percent": 198, "memory_bytes": 2**30}
    page.mock_response("/cluster/nodes", listed)
    for section in ("Hosts", "Overview"):
        visit(page, section)
        page.wait_for_text("99 % of 2 CPUs 1 of 16 allowed 1 GiB of 8 GiB", "tbody")
        assert page.evaluate("document.querySelector('tbody progress').className") == "warn"
        assert "Network" not in page.text("thead")
        assert cut_off(page, 1280) == []
        assert page.evaluate("document.querySelector('.table').dataset.layout") != "stacked"
        look_wide(page, f"use-{section.lower()}")
    page.click("node-b", "main")
    page.wait_for_text("Its VMs")
    names = "[...document.querySelectorAll('td[data-title=VM]')].map((one) => one.innerText)"
    assert page.evaluate(names) == ["db", "shop_till"]
    look_wide(page, "host")


def test_a_vms_page_begins_with_state_promises_and_graphs_and_has_its_history(
    node: Machine, page: Browser
) -> None:
    node.run("vm", "edit", "db", "--protect")
    figures = {"cpu_percent": 9, "memory_bytes": 2**25, "read_bps": 1, "received_bps": 1}
    samples = [{"at": 1_800_000_000 + 30 * n, **figures} for n in range(120)]
    usage = {"end": samples[-1]["at"], "step_seconds": 30, "samples": samples}
    page.mock_response("span=hour", usage)
    go(page, "#/machines/db")
    page.wait_for_text("holds Protection from deletion", ".promises")
    look_wide(page, "vm")
    in_sight = page.evaluate("""[...document.querySelectorAll('.card')]
        .filter((one) => one.getBoundingClientRect().bottom + scrollY <= 900).map((one) => one.firstChild.innerText)""")
    assert in_sight[:6] == ["State", "What holds", "CPU", "Memory", "Disks", "Network"]

    page.click("History", ".tabs")
    [task] = node.ask("cluster/tasks?subject=db&kind=vm.create")["elsewhere"]
    page.wait_for_text(task["title"], "tbody")
    page.wait_for_text(task["started_by"], "tbody")
    assert "till" not in page.text("tbody")
    look_wide(page, "vm-history")


def test_a_page_that_lost_a_script_reloads_and_then_says_so(node: Machine, page: Browser) -> None:
    assert page.evaluate("document.querySelector('#not-started')") is None
    page.send_command("Network.enable")
    page.send_command("Network.setBlockedURLs", urls=["*/parts/dom.js"])
    try:
        page.open("about:blank")
        page.open(f"https://{node.rest}/")
        page.wait("performance.getEntriesByType('navigation')[0].type === 'reload'")
        page.wait_for_text("The page's scripts have not loaded", "main")
    finally:
        page.send_command("Network.setBlockedURLs", urls=[])
    page.send_command("Page.reload")
    page.wait_for_text("Nodes up")


def test_the_trash_says_who_deleted_a_vm(node: Machine, page: Browser, tmp_path: Path) -> None:
    node.run("vm", "create", "old", *SMALL, "--on=node-b")
    token = tmp_path / "olga.token"
    token.write_text(node.run("token", "create", "olga", "--role", "admin"))
    node.run("vm", "delete", "old", "--trash", "--token-file", str(token))
    [entry] = json.loads(node.run("trash", "list", "--json"))["entries"]
    assert "olga" in entry["deleted_by"]
    head, row = node.run("trash", "list").splitlines()
    assert row[head.index("DELETED BY") :] == entry["deleted_by"]
    visit(page, "Trash")
    page.wait_for_text(f"VM deleted by {entry['deleted_by']}", "tbody")
    look_wide(page, "trash")
