"""Ceph pools, disk moves and disk limits on the web page, in Chromium, before a real node and Ceph."""

import pytest

from tests.ceph import ceph_cluster
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, log_in, look, submit, visit
from tests.integration.test_web_page_networks import node as node
from tests.lab.privilege import needs_lab

pytestmark = [needs_lab, pytest.mark.slow]
ALERT = "dialog [role=alert]"


@pytest.fixture
def ceph(node):
    """In the node's network namespace."""
    with ceph_cluster() as cluster:
        yield cluster


def test_ceph_pools_moves_and_limits_need_no_terminal(node, ceph, browser, tmp_path):
    def visit_disks():
        visit(browser, "VMs")
        browser.click("db")
        browser.click("Disks", ".tabs")

    def move(pool):
        browser.click("Move")
        submit(browser, "Move", {"Destination": pool})
        done(browser, "Move root")
        browser.wait_for_text(f"disk virtio {pool} 1 MiB", "tbody")

    def limit(fields, shown):
        submit(browser, "Save", fields)
        done(browser, "Limit root")
        browser.wait_for_text(shown, "tbody")
        disk = node.ask("vms/db")["disks"][0]
        return disk["limit_iops"], disk["limit_bytes_per_second"]

    log_in(browser, node)
    visit(browser, "VMs")
    browser.click("Create VM")
    submit(
        browser, "Create", {"Name": "db", "Memory": "64M", "Disk size": "1M", "Start after": False}
    )
    done(browser, "Create VM")

    visit(browser, "Pools")
    browser.click("Add Ceph pool")
    config = tmp_path / "ceph.conf"
    config.write_bytes(bytes(100_000))
    browser.fill("Load ceph.conf", config)
    browser.wait("document.querySelector('[type=file]').validationMessage.includes('too large')")
    # As PowerShell saves the output of a command.
    config = tmp_path / "windows.conf"
    config.write_text(ceph.config.read_text(), encoding="utf-16", newline="\r\n")
    browser.fill("Load ceph.conf", config)
    browser.wait("document.querySelector('[name=ceph_config]').value.includes('mon host')")
    keyring = ceph.keyring.read_text()
    submit(browser, "Add", {"Name": "fast", "Pool in Ceph": "<img src=x>", "Keyring": keyring})
    browser.wait_for_text("Pool in Ceph:", ALERT)
    look(browser, "add-pool")
    submit(browser, "Add", {"Pool in Ceph": ceph.pool})
    browser.wait_for_text("fast Shared available Ceph RBD", "tbody")
    look(browser, "ceph-pools")

    visit_disks()
    move("fast")
    assert ceph.images()
    browser.click("Limit")
    submit(browser, "Save", {"IOPS": "1,000", "Bandwidth": "1500 kib/s"})
    browser.wait_for_text("IOPS: enter a whole number", ALERT)
    assert limit({"IOPS": " 500 "}, "500 IOPS, 1.5 MiB/s") == (500, 1500 * 1024)
    look(browser, "limited-disk")
    browser.click("Limit")
    assert limit({"IOPS": " "}, "root Limit: 1.5 MiB/s") == (None, 1500 * 1024)

    visit(browser, "Pools")
    browser.click("Remove")
    submit(browser, "Remove")
    browser.wait_for_text("in use", ALERT)
    browser.click("Cancel")
    visit_disks()
    move("local")
    visit(browser, "Pools")
    browser.click("Remove")
    submit(browser, "Remove")
    browser.wait("!document.querySelector('tbody').innerText.includes('Ceph RBD')")
