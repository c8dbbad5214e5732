"""The overview in Chromium, while something is wrong on another node."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest

from bench.browser import Browser
from novacron.monitoring.alerts.grouping import with_groups
from novacron.orchestration.nodes.condition import Reason, verdict
from novacron.orchestration.nodes.headlines import AffectedVm, NodeFacts, describe_situation
from tests.integration.test_web_page import (  # noqa: F401
    browser,
    hosts,
    log_in,
    log_in_as_member,
    look,
)
from tests.integration.two_nodes import Pair

GREEN_BADGES = """[...document.querySelectorAll('tr')]
    .find((row) => row.innerText.startsWith('node-b')).querySelectorAll('.badge.good').length"""


@pytest.mark.slow
def test_the_overview_is_red_for_an_unmounted_pool_and_for_a_node_that_is_down(
    hosts: Pair,  # noqa: F811
    browser: Browser,  # noqa: F811
    tmp_path: Path,
) -> None:
    one, two = hosts
    one.settings["dwcp.ass.founder"] = "true"
    two.settings["vm.pools"] = json.dumps({"team": str(tmp_path / "unmounted")})
    one.start()
    two.start(one)
    log_in(browser, one)
    [reason] = [one for one in two.ask("condition")["reasons"] if one["code"] == "pool.absent"]
    browser.wait_for_text(reason["text"])
    browser.wait_for_text("use Give up under Pools", ".headline.bad")
    assert not re.search("`|novacron ", browser.text("main"))
    browser.wait_for_text("critical", "h1")
    browser.wait_for_text("On node-b, cannot use pool team", ".headline.bad")
    browser.wait_for_text("node-b Pool team unknown")
    assert browser.evaluate(GREEN_BADGES) == 0
    look(browser, "overview-critical")

    two.kill()
    browser.wait_for_text("node-b has been down, or cut off from node-a, since", ".headline.bad")
    browser.wait_for_text("critical", "h1")
    assert not re.search(r"unknown|Doctor|\d\dZ", browser.text("main"))
    assert browser.evaluate(GREEN_BADGES) == 0
    look(browser, "overview-down")
    browser.click("Remove node-b")
    browser.wait_for_text("Remove node-b", "dialog[open]")
    browser.click("Cancel")
    browser.click("node-b")
    browser.wait_for_text("node-b", "h1")
    look(browser, "node-unknown")


@pytest.mark.slow
def test_the_overviews_of_an_administrator_and_a_member_say_what_became_of_the_vms(
    hosts: Pair,  # noqa: F811
    browser: Browser,  # noqa: F811
) -> None:
    node = hosts[0]
    node.start()
    node.run("project", "create", "shop")
    log_in(browser, node)
    now, listed = time.time(), node.ask("cluster/nodes")
    vms = [
        AffectedVm("1", "shop_web", "running", "node-b"),
        AffectedVm("2", "shop_db", "no_failover", is_recoverable=True),
    ]
    facts = [NodeFacts("node-a"), NodeFacts("node-b"), NodeFacts("node-c", False, now, vms=vms)]
    own = listed["nodes"][0]
    lost = {"status": "unknown", "outage": "down", "vms": {"running": 1, "all": 1}}
    listed["nodes"] += [
        own | {"name": "node-b", "node_id": "b"},
        own | {"name": "node-c", "node_id": "c", **lost},
    ]
    told = describe_situation(facts, now)
    browser.send_command("Emulation.setTimezoneOverride", timezoneId="Asia/Kolkata")
    browser.send_command("Page.reload")
    browser.wait_for_text("Nodes up")
    browser.mock_response(
        "/cluster/nodes", listed | {"headlines": told.headlines, "verdict": told.verdict}
    )
    browser.wait_for_text("1 of its 2 VMs runs on node-b. VM shop_db has no fail-over", ".headline")
    assert time.strftime(":%M", time.gmtime(now + 19800)) in browser.text(".headline")
    look(browser, "overview-lost-host")
    browser.click("Recover shop_db")
    browser.wait_for_text("The host of node-c is powered off", "dialog[open]")
    browser.click("Cancel")

    log_in_as_member(browser, node, "shop")
    vm = {"id": "1", "state": "running", "why": "", "wanted": "running"}
    why = "node-c is unreachable; fail-over is not enabled; if node-c is off: novacron vm recover"
    shown = [
        vm | {"name": "shop_web", "taken_from": "node-c", "taken_at": now},
        vm | {"name": "shop_db", "state": "unknown", "why": why},
        vm | {"name": "shop_full", "state": "paused", "why": "no space left for disk root"},
        vm | {"name": "shop_idle", "state": "paused"},
    ]
    alert = {"name": "NovaCronBackupFailed", "state": "firing", "severity": "warning"}
    alert |= {"summary": "the last backup of shop_web failed", "labels": {"vm": "shop_web"}}
    told = describe_situation(facts, now, of_some_vms=True, is_member=True)
    browser.mock_response("/cluster/nodes", listed | {"headlines": told.headlines})
    browser.mock_response("/cluster/alerts", {"alerts": [alert]})
    browser.mock_response("/cluster/vms", {"vms": shown, "elsewhere": []})
    browser.wait_for_text("VM shop_web runs on node-b.", ".headline")
    for problem in (
        "db critical Unreachable: node-c is unreachable; fail-over is not enabled full critical Paused",
        "web warning Failed over from node-c at",
        "The last backup of shop_web failed Open its backups",
    ):
        browser.wait_for_text(problem, "tbody")
    assert not re.search("idle|[Rr]ecover|Remove", browser.text("main"))
    look(browser, "overview-member-problems")


@pytest.mark.slow
def test_a_pulled_cable_is_one_banner_and_one_alert_and_no_dialog_suggests_a_taken_name(
    hosts: Pair,  # noqa: F811
    browser: Browser,  # noqa: F811
) -> None:
    node = hosts[0]
    node.start()
    for name in ("web", "WEB-2"):
        node.run("vm", "create", name, "--disk", "1M", "--memory", "64M", "--no-start")
    node.run("vm", "disk", "add", "web", "data", "1M")
    node.run("vm", "snapshot", "web", "snapshot-2")
    node.run("image", "create", "web-base", "--from-vm", "web")
    node.run("vm", "delete", "WEB-2", "--trash")
    node.run("vm", "create", "web-2", "--disk", "1M", "--memory", "64M", "--no-start")
    log_in(browser, node)
    for route, button, free in (
        ("machines/web", "Clone", "web-3"),
        ("machines/web", "Create image", "web-base-2"),
        ("machines/web/disks", "Add disk", "data-2"),
        ("machines/web/snapshots", "Take snapshot", "snapshot-3"),
        ("trash", "Restore", "WEB-2-restored"),
    ):
        browser.evaluate(f"location.hash = '#/{route}'")
        # The tab of the snapshots has a button Restore too.
        browser.wait_for_text("Purge" if route == "trash" else button, "main")
        browser.click(button, "main")
        assert browser.wait("document.querySelector('dialog[open] [name=name]').value") == free
        browser.click("Cancel")

    listed = node.ask("cluster/nodes")
    rows, facts, alerts = [], [], []
    for name, towards in {
        "node-a": "node-b",
        "node-b": "node-a, node-c",
        "node-c": "node-b",
    }.items():
        text = f"the second network is down towards {towards}"
        condition = verdict([Reason("network.down", "warning", text)])
        rows.append(listed["nodes"][0] | {"name": name, "node_id": name, "condition": condition})
        facts.append(NodeFacts(name, condition=condition))
        alert = {"name": "NovaCronNetworkDown", "state": "firing", "severity": "warning"}
        alert |= {"node": name, "node_id": name, "since": time.time(), "summary": f"{name}: {text}"}
        alerts.append(
            alert
            | {"labels": {"network": "second", "nodes": towards}, "description": "", "runbook": ""}
        )
    headlines = describe_situation(facts, time.time()).headlines
    browser.mock_response("/cluster/nodes", listed | {"nodes": rows, "headlines": headlines})
    browser.mock_response(
        "/cluster/alerts", node.ask("cluster/alerts") | {"alerts": with_groups(alerts)}
    )
    browser.evaluate("location.hash = '#/overview'")
    browser.wait_for_text(
        "node-b is cut off from node-a and node-c on the second network", ".headline"
    )
    browser.wait_for_text(
        "On node-a, node-c: the second network is down", ".headline .consequences"
    )
    browser.wait_for_text("1 alert firing: NovaCronNetworkDown on node-b")
    assert browser.evaluate("document.querySelectorAll('.banner.condition').length") == 0
    look(browser, "overview-cable")
    browser.evaluate("location.hash = '#/alerts'")
    browser.wait_for_text("2 more alerts from the same fault", "tbody")
    assert browser.evaluate("document.querySelectorAll('tbody tr').length") == 1
    look(browser, "alerts-cable")

    is_open = "document.querySelector('tbody details').open"
    browser.click("2 more alerts from the same fault")
    browser.evaluate("dispatchEvent(new Event('redraw'))")
    assert not browser.evaluate(is_open), "a poll undoes what the user has chosen"
    alerts[0]["severity"] = "critical"
    browser.mock_response(
        "/cluster/alerts", node.ask("cluster/alerts") | {"alerts": with_groups(alerts)}
    )
    browser.evaluate("location.hash = '#/alerts?q=severity:critical'")
    browser.wait_for_text("NovaCronNetworkDown on node-a: critical", "tbody")
    assert browser.text(".list-tools small") == "1 of 1"
