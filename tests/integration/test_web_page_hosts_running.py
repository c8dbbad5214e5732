"""The page's views of hosts in Chromium, before three nodes whose VMs run."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import datetime, timedelta

import pytest

from bench.browser import Browser
from tests.integration.test_web_page import done, look, open_browser, submit, visit
from tests.integration.test_web_page_hosts import (
    ROWS,
    Trio,
    choose,
    go,
    log_in,
    machines,
    wait_until_all_vote,
)

pytestmark = pytest.mark.slow

SMALL = ("--disk=1M", "--memory=64M", "--cpus=1")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trio]:
    with machines(tmp_path_factory.mktemp("running"), "node-a", "node-b", "node-c") as (a, b, c):
        a.run("pki", "init")
        a.start()
        for node in (b, c):
            node.join(a)
            node.start(a)
        wait_until_all_vote(a)
        for name in ("web", "db"):
            a.run("vm", "create", name, *SMALL, "--on=node-c")
        yield a, b, c


@pytest.fixture(scope="module")
def page(cluster: Trio, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with open_browser(tmp_path_factory.mktemp("browser")) as browser:
        browser.send_command("Security.setIgnoreCertificateErrors", ignore=True)
        log_in(browser, cluster[0])
        yield browser


def enter_time(page: Browser, scope: str, at: datetime) -> None:
    page.wait(f"""{{
        const input = document.querySelector('{scope} [type=datetime-local]');
        input.value = '{at:%Y-%m-%dT%H:%M}';
        input.dispatchEvent(new Event('input', {{bubbles: true}}));
    }}""")


def test_a_cordon_ends_at_the_entered_time(cluster: Trio, page: Browser) -> None:
    until = (datetime.now() + timedelta(days=2)).replace(hour=12, second=0, microsecond=0)
    go(page, "/overview/node-b")
    page.wait_for_text("node-b", "h1")
    page.click("Cordon")
    enter_time(page, "dialog", until - timedelta(days=4))
    submit(page, "Cordon", {"Reason": "new disks"})
    page.wait_for_text("Until: enter a time in the future", "dialog")
    enter_time(page, "dialog", until)
    submit(page, "Cordon")
    page.wait_for_text("Cordoned until ")
    assert cluster[1].ask("node/capacity")["until"] == until.timestamp()
    page.click("Uncordon")
    page.wait_for_text("node-b up", "h1")


def test_the_log_ends_at_the_entered_time(cluster: Trio, page: Browser) -> None:
    noon = (datetime.now() + timedelta(days=2)).replace(hour=12, minute=0, second=0, microsecond=0)
    with (cluster[1].data / "log/novacron.log").open("a") as file:
        for minutes in (-20, -5, 5):
            at = (noon + timedelta(minutes=minutes)).astimezone().isoformat()
            line = {"time": at, "level": "info", "logger": "planted", "message": f"at {minutes}"}
            file.write(json.dumps(line) + "\n")
    go(page, "/overview/node-b/logs/debug/planted")
    page.wait(f"{ROWS}.length === 3")
    enter_time(page, "main", noon)
    page.wait(f"{ROWS}.length === 2 && {ROWS}[0].includes('at -5')")
    choose(page, "[aria-label=Period]", "900")
    page.wait(f"{ROWS}.length === 1 && {ROWS}[0].includes('at -5')")


def test_a_rebalancing_and_a_drain_migrate_vms(cluster: Trio, page: Browser) -> None:
    a, b, c = cluster
    visit(page, "Hosts")
    page.click("Rebalance")
    submit(page, "Check", {"Spread": True})
    page.wait_for_text("% full", "dialog tbody")
    look(page, "dialog-rebalance-moves")
    submit(page, "Rebalance")
    done(page, "Rebalance")
    [other] = [node for node in (a, b) if node.ask("vms")["vms"]]
    [moved] = other.ask("vms")["vms"]
    visit(page, "Tasks")
    page.click("Rebalancing the cluster")
    page.wait_for_text(f"{moved['name']} migrated from node-c", "main tbody")

    go(page, f"/overview/{other.data.name}")
    page.wait_for_text(other.data.name, "h1")
    page.click("Drain", "header")
    submit(page, "Check", {"Destination node": "node-c", "Reason": "new memory"})
    page.wait_for_text(f"{moved['name']} node-c", "dialog")
    submit(page, "Drain")
    done(page, f"Drain {other.data.name}")
    page.wait_for_text("Cordoned: new memory")
    assert [vm["state"] for vm in c.ask("vms")["vms"]] == ["running", "running"]
    page.click("Uncordon")
    page.wait_for_text(f"{other.data.name} up", "h1")


def test_a_shutdown_that_a_guest_ignores_is_cancelled(page: Browser) -> None:
    visit(page, "Hosts")
    page.click("Shut down cluster")
    submit(page, "Check", {"Time for each guest": "1s"})
    page.wait_for_text("1 web node-c", "dialog")
    submit(page, "Shut down")
    page.wait_for_text("A guest is still running, so no node was stopped", "dialog")
    look(page, "dialog-shutdown-failed")
    page.click("Close", "dialog")
    page.click("Cancel shutdown")
    submit(page, "Start VMs again")
    page.wait_for_text("Cancelled the shutdown on node-a, node-b, node-c", "dialog")
    page.click("Close", "dialog")
