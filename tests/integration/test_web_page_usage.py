"""Usage, events, the trash and the pool check on the web page: by keyboard, and at every width."""

from __future__ import annotations

import json
import subprocess
import time
from pathlib import Path

import pytest

from bench.api.page import show_fake_vms
from bench.browser import Browser
from novacron.api.typed_tasks import with_typed_tasks
from tests.integration.layout import cut_off
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, log_in, visit
from tests.integration.test_web_page import hosts as hosts
from tests.integration.two_nodes import Pair

pytestmark = pytest.mark.slow

LONG_NAME = "accounting-database-replica-for-the-quarterly-report.eu.example"
ORPHAN = "0b1e7f5a-52c1-4f0e-9d55-0c7a1d2e3f40.raw"
WIDTHS = (1280, 900, 320)
FOCUSED = "(document.activeElement.ariaLabel ?? document.activeElement.innerText)"


def tab_to(browser: Browser, text: str, *, back: bool = False) -> None:
    """Press Tab until the control that begins with *text* has a visible focus."""
    for _ in range(60):
        browser.press("Tab", shift=back)
        if browser.evaluate(
            f"document.activeElement !== document.body && {FOCUSED}.startsWith({text!r})"
        ):
            assert (
                browser.evaluate("getComputedStyle(document.activeElement).outlineStyle") != "none"
            )
            return
    raise AssertionError(f"Tab does not reach {text}")


def choose(browser: Browser, text: str, *, back: bool = False) -> None:
    tab_to(browser, text, back=back)
    browser.press("Enter")


def open_section(browser: Browser, section: str) -> None:
    choose(browser, section, back=True)
    browser.wait_for_text(section, ".view h1")


def fits(browser: Browser) -> None:
    for width in (*WIDTHS[1:], WIDTHS[0]):
        assert cut_off(browser, width) == [], (browser.text("h1"), width)


def sentences(browser: Browser) -> list[str]:
    cells = "[...document.querySelectorAll('td .badge')].map((one) => one.innerText)"
    return list(browser.evaluate(cells))


def test_the_page_works_by_keyboard_and_cuts_nothing_off(hosts: Pair, browser: Browser) -> None:
    node = hosts[0]
    node.start()
    node.run("vm", "create", LONG_NAME, "--disk=1M", "--memory=64M", "--no-start", "--tag=finance")
    node.run("vm", "edit", LONG_NAME, "--cpus=2")
    node.run("vm", "disk", "add", LONG_NAME, "data", "1M")
    # A disk that was never written does not go to the trash.
    [data] = node.data.glob("**/machines/*/data_*.qcow2")
    subprocess.run(["qemu-io", "-c", "write -q 0 4k", str(data)], check=True)
    node.run("vm", "disk", "remove", LONG_NAME, "data")
    pool = Path(node.ask("pools")["pools"][0]["path"])
    (pool / "images" / ORPHAN).write_bytes(b"left behind")
    log_in(browser, node)

    open_section(browser, "Trash")
    browser.wait_for_text("Disk data Removed from the VM", "tbody")
    fits(browser)
    choose(browser, "Restore")
    browser.wait_for_text("attached to the VM again", "dialog[open]")
    browser.press("Escape")
    browser.wait(f"{FOCUSED} === 'Restore' && !document.querySelector('dialog')")
    browser.press("Enter")
    browser.wait("document.activeElement.name === 'name'")
    browser.type("logs")
    browser.press("Enter")
    done(browser, f"Restore the entry of {LONG_NAME}")
    browser.wait_for_text("The trash is empty")
    assert [one["name"] for one in node.ask(f"vms/{LONG_NAME}")["disks"]] == ["root", "logs"]

    open_section(browser, "Pools")
    choose(browser, "Check all")
    browser.wait_for_text("1 problem in the pools")
    browser.wait_for_text(ORPHAN, "tbody")
    fits(browser)
    choose(browser, "Repair")
    choose(browser, "Repair")
    browser.wait_for_text("No problems are left")
    open_section(browser, "Trash")
    choose(browser, "Purge")
    choose(browser, "Purge")
    browser.wait_for_text("The trash is empty")

    open_section(browser, "Events")
    browser.wait_for_text("Purging a trash entry", "tbody")
    expected = [
        f"Removing a disk from {LONG_NAME} succeeded.",
        f"Adding a disk to {LONG_NAME} succeeded.",
        f"The settings of {LONG_NAME} were changed: vCPUs.",
        f"Creating {LONG_NAME} succeeded.",
    ]
    assert [one for one in sentences(browser) if one in expected] == expected
    tab_to(browser, "Kind")
    browser.press("ArrowDown")
    browser.wait_for_text("No matches")
    browser.press("ArrowDown")
    browser.wait_for_text("were changed", "tbody")
    assert "succeeded" not in browser.text("tbody")

    today = int(time.time()) // 86400 * 86400
    samples = [
        {"at": today - 86400 * days, "cpu_percent": 2 * days, "guest_memory_bytes": 2**24}
        for days in range(99, -1, -1)
    ]
    browser.mock_response("span=year", {"end": today, "step_seconds": 86400, "samples": samples})
    open_section(browser, "VMs")
    choose(browser, LONG_NAME)
    browser.wait_for_text("Resource usage")
    tab_to(browser, "Time range")
    browser.press("End")
    browser.wait_for_text("Guest 16 MiB of 64 MiB")
    tab_to(browser, "Peak 99 %")
    browser.press("ArrowLeft")
    browser.wait_for_text("In use 1 % of 2 vCPUs")
    fits(browser)

    show_fake_vms(browser, 10_000)
    browser.wait_for_text(" %", "tbody")
    choose(browser, "CPU")
    browser.wait_for_text("web-9999 running", "tbody tr")
    choose(browser, "Memory")
    browser.wait_for_text("web-1 running", "tbody tr")
    assert browser.evaluate("document.querySelectorAll('tbody tr').length") == 50

    for section in browser.evaluate(
        "[...document.querySelectorAll('[role=group] a')].map((a) => a.innerText)"
    ):
        visit(browser, section)
        browser.wait_for_text(section, ".view h1")
        fits(browser)
    browser.evaluate("document.querySelector('main h1').style.minWidth = '2000px'")
    assert cut_off(browser, 1280), "the check does look"

    def told(*events: tuple[str, str, str, dict[str, object]]) -> list[str]:
        feed = [
            {"kind": kind, "node": at, "node_id": at, "name": name, "subject": name, "data": data}
            | {"number": number, "time": number}
            for number, (at, kind, name, data) in enumerate(events)
        ]
        feed = with_typed_tasks({"events": feed})["events"]  # As if from an earlier release.
        return list(
            browser.evaluate(f"""import('/web/parts/event-sentences.js').then(({{Chronicle}}) => {{
                const chronicle = new Chronicle();
                chronicle.add({json.dumps(feed)});
                return chronicle.newestFirst().map((one) => one.sentence).reverse();
            }})""")
        )

    current, lagging = {"replica": {"node": "b", "why": ""}}, {"replica": {"why": "b is down"}}
    crashed = {"state": "stopped", "why": "QEMU was killed by signal 9 at 2026-01-02 03:04:05"}
    assert told(
        *[("a", "vm", "db", data) for data in ({}, current, current, lagging, lagging, current)],
        *[
            ("a", "vm", "db", data)
            for data in ({"state": "running"}, {"state": "running"}, crashed)
        ],
        *[(at, "node", "c", {"state": state}) for state in ("lost", "back") for at in "ab"],
        ("a", "vm", "db", {"novel": 1}),
        ("b", "task", "", {"task": "node.drain", "state": "running"}),
        ("b", "task", "copies of main", {"task": "site.test", "state": "done"}),
        ("a", "task", "db", {"task": "site.prepare", "state": "done"}),
        ("a", "task", "web", {"task": "site.prepare", "state": "failed"}),
    ) == [
        "db has a current replica on b.",
        "The replica of db is lagging: b is down.",
        "db has a current replica on b.",
        "db is running.",
        "db is stopped: QEMU was killed by signal 9.",
        "c is lost, so its VMs with fail-over restart elsewhere.",
        "c is back.",
        "db reports novel 1.",
        "Draining b has begun.",
        "Testing copies of main has ended.",
        "Beginning a copy round of web failed.",
    ]

    result = {"returned": ["web"], "stayed": ["db: node-a lacks the memory"]}
    undrain = node.ask("tasks")["tasks"][0] | {"kind": "node.undrain", "result": result}
    tasks = with_typed_tasks({"tasks": [undrain], "elsewhere": [], "missing_nodes": []})
    browser.mock_response("/cluster/tasks", tasks)
    visit(browser, "Tasks")
    browser.wait_for_text("failed Migrated back 1 VM: web. db: node-a lacks the memory", "tbody")

    listed = node.ask("cluster/vms")
    listed["vms"][0]["last_exit"] = crashed["why"]
    browser.mock_response("/cluster/vms", listed)
    visit(browser, "VMs")
    browser.wait_for_text("stopped QEMU was killed by signal 9", "td:has(.badge.bad)")
