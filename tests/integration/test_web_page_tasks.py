"""The web page and the command line show the same record of a task."""

from __future__ import annotations

import pytest

from bench.browser import Browser
from novacron.api.typed_tasks import with_typed_tasks
from tests.cli.cluster.test_self_test import BOOT
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import hosts as hosts
from tests.integration.test_web_page import log_in, look, visit
from tests.integration.test_web_page_usage import choose
from tests.integration.two_nodes import Pair

pytestmark = pytest.mark.slow

SLOW_FSYNC = BOOT | {
    "check": "fsync",
    "status": "warning",
    "summary": "<b>fsync</b> takes 40 ms",
    "remedy": "put the data directory on an SSD",
}


def test_a_task_says_what_who_and_where_and_keeps_its_report(
    hosts: Pair, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUDO_USER", "olga")
    node = hosts[0]
    node.start()
    node.run("vm", "create", "db", "--disk=1M", "--memory=64M", "--no-start")
    node.run("vm", "snapshot", "db", "before")
    report = node.run("cluster", "test", "--only", "locks")
    tasks = {task["title"]: task for task in node.ask("tasks")["tasks"]}
    test, creation = tasks["Testing the cluster"], tasks["Creating db"]

    shown = node.run("task", "show", test["id"][:8])
    events = node.run("events", "--cluster")
    assert "(sudo by olga) with token" in shown
    assert "asking the nodes" in shown
    assert shown.endswith(report[report.index("0 failed") :])
    changes = [line.split("  ")[-1] for line in events.splitlines()]
    first = changes.index("Taking a snapshot of db: waiting")
    assert changes[first + 1 : first + 3] == [
        f"Taking a snapshot of db: {state}" for state in ("running", "done")
    ]
    steps = node.ask("audit?search=project.create")["records"]
    assert {one["details"]["user"].partition(" ")[2] for one in steps} == {"(sudo by olga)"}

    log_in(browser, node)
    visit(browser, "Tasks")
    browser.wait_for_text("Taking a snapshot of db done Snapshot: before.", "tbody")
    look(browser, "tasks")
    lines = """[...document.querySelectorAll('td[data-title=Node]')].map((cell) => {
        const range = document.createRange();
        range.selectNodeContents(cell);
        return range.getClientRects().length;
    })"""
    assert set(browser.evaluate(lines)) == {1}
    choose(browser, "Creating db")
    browser.wait_for_text(f"Started by {creation['started_by']} Node {creation['node']}", "main")
    browser.wait_for_text("creating disks", "main tbody")
    browser.click("db", "main .card")
    browser.click("History", "main")
    browser.wait_for_text("Taking a snapshot of db done", "main tbody")
    assert "Testing the cluster" not in browser.text("main")
    look(browser, "vm-history")

    warned = test | {"result": test["result"] | {"checks": [BOOT, SLOW_FSYNC]}}
    browser.mock_response(f"/tasks/{test['id']}", with_typed_tasks(warned))
    visit(browser, "Tasks")
    browser.click("Testing the cluster")
    browser.wait_for_text("done with warnings", "h1")
    browser.wait_for_text("warning <b>fsync</b> takes 40 ms Put the data directory on", "tbody")
    browser.wait_for_text("This test has not proved: ", "main")
    look(browser, "task-report")
