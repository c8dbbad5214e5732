"""Guest networks on the web page, in Chromium, before a real node in its own network namespace."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.browser import Browser
from bench.lab.netns import Lab
from bench.network.cluster import wait_until
from novacron.api.operations import response_models
from tests.integration.test_web_page import (
    MARKUP,
    done,
    log_in,
    log_in_as_member,
    look,
    submit,
    visit,
)
from tests.integration.test_web_page import browser as browser
from tests.integration.two_nodes import LocalNode, two_nodes
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    """Also keeps this thread in the node's namespace, so that a later browser starts there."""
    with Lab() as lab:
        host = lab.namespace("host")
        host.configure("link add br0 type bridge", "link set br0 up")
        with host.entered(), two_nodes(tmp_path) as (one, _):
            one.settings["system.name"] = "node-a"
            one.start()
            yield one


def test_networks_nics_and_firewalls_need_no_terminal(node: LocalNode, browser: Browser) -> None:
    log_in(browser, node)
    visit(browser, "Networks")
    browser.click("Create LAN")
    submit(browser, "Create", {"Name": "lan", "Bridge": "br0", "Trunk VLANs": "10"})
    browser.wait_for_text("LAN on br0", ".grid")
    browser.click("Edit")
    submit(browser, "Save", {"Trunk VLANs": "10 - 29"})
    browser.wait_for_text("Trunk VLANs 10-29")

    visit(browser, "Networks")
    browser.click("Create private network")
    submit(browser, "Create", {"Name": "backend", "Subnets": "<img>"})
    browser.wait_for_text("'<img>' is not a subnet", "dialog [role=alert]")
    look(browser, "create-network")
    submit(browser, "Create", {"Subnets": " 10.20.0.0/24, ", "Encryption": "Off"})
    browser.wait_for_text("Gateway node node-a")
    browser.click("Edit")
    submit(browser, "Save", {"NAT": False, "Default": True})
    browser.wait_for_text("Default for new VMs", "h1")
    assert node.ask("networks/backend")["nat"] is False

    visit(browser, "VMs")
    browser.click("Create VM")
    small = {"Memory": "64M", "Disk size": "1M", "Start after": False}
    submit(browser, "Create", {"Name": "db", "IP addresses": "10.20.0.5", **small})
    done(browser, "Create VM")
    browser.wait_for_text("10.20.0.5 backend", "tbody")
    browser.click("db")
    browser.click("Network", ".tabs")
    browser.click("Edit NIC")
    submit(browser, "Save", {"Rate limit": "1,5 gbps"})
    browser.wait_for_text("1.5 Gbit/s", "tbody")
    browser.click("Add NIC")
    submit(browser, "Add", {"Network": "lan", "VLAN trunk": "20-29, 10", "Anti-spoofing": False})
    done(browser, "Add NIC")
    browser.wait_for_text("Trunk: VLANs 10,20-29", "tbody")
    browser.click("Add rule")
    submit(browser, "Add", {"Traffic": MARKUP})
    browser.wait_for_text("<img src=x>", "dialog [role=alert]")
    submit(browser, "Add", {"Traffic": "TCP:5432", "Peer": "network:backend"})
    browser.wait_for_text("1 allow inbound tcp:5432 network:backend")
    browser.wait_for_text("Implied allow inbound any gateway backend at 10.20.0.1")
    browser.wait_for_text("deny inbound, allow outbound")
    look(browser, "vm-network")
    response_models.Vm.model_validate(node.ask("vms/db"))
    response_models.VmFirewall.model_validate(node.ask("vms/db/firewall"))
    response_models.NetworkList.model_validate(node.ask("networks"))
    response_models.GuestNetwork.model_validate(node.ask("networks/backend"))
    browser.click("Remove rule")
    submit(browser, "Remove")
    wait_until(
        lambda: "tcp:5432" not in browser.evaluate("document.body.innerText"), "the rule to go"
    )

    browser.click("backend")
    browser.wait_for_text("db 10.20.0.5")
    look(browser, "network")
    browser.click("Delete")
    submit(browser, "Delete")
    browser.wait_for_text("in use by db", "dialog [role=alert]")
    browser.click("Cancel")
    browser.click("db")
    browser.click("Remove NIC")
    submit(browser, "Remove")
    browser.wait_for_text(" done", "#notices")
    wait_until(lambda: not node.ask("networks/backend")["nics"], "the address to be released")
    visit(browser, "Networks")
    browser.click("backend")
    browser.click("Delete")
    submit(browser, "Delete")
    browser.wait_for_text("Networks", "h1")
    assert [one["name"] for one in node.ask("networks")["networks"]] == ["lan"]
    assert not browser.evaluate("document.querySelector('main img, dialog img')")

    node.run("project", "create", "shop", "--networks", "lan")
    node.run("network", "create", "shop_backend", "--subnet", "10.21.0.0/24")
    log_in_as_member(browser, node, "shop")
    browser.click("lan")
    browser.wait_for_text("lan Shared by project default", "h1")
    visit(browser, "VMs")
    browser.click("Create VM")
    offered = browser.wait("[...document.querySelector('[name=network]')].map((one) => one.text)")
    assert sorted(offered) == ["backend (10.21.0.0/24)", "lan (shared, LAN on br0)"]
    submit(browser, "Create", {"Name": "db", "Network": "lan", **small})
    done(browser, "Create VM")
    browser.click("db")
    browser.click("Network", ".tabs")
    browser.click("Add NIC")
    browser.wait_for_text("Rate limit", "dialog[open]")
    assert "Anti-spoofing" not in browser.text("dialog[open]")
    submit(browser, "Add", {"Network": "backend"})
    browser.wait_for_text("backend 10.21.0.", "tbody")
    assert [nic["network"] for nic in node.ask("vms/shop_db")["nics"]] == ["lan", "shop_backend"]
    assert not node.ask("audit?search=forbidden")["records"]
