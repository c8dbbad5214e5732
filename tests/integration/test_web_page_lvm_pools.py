"""LVM pools on the web page, in Chromium, before a real node and real LVM on a loop device."""

import pytest

from novacron.units import GIB
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import log_in, look, submit, visit
from tests.integration.two_nodes import local_nodes
from tests.orchestration.storage.lvm.nodes import lun_with_hosts

pytestmark = pytest.mark.slow
ALERT = "dialog [role=alert]"


def test_a_pool_is_added_grown_and_removed(browser, tmp_path):
    with (
        lun_with_hosts(tmp_path / "lun", "a", size_bytes=8 * GIB) as (san, hosts),
        local_nodes(tmp_path, "one") as [node],
    ):
        node.settings["vm.lvm_service"] = str(hosts["a"].socket)
        node.start()
        log_in(browser, node)
        visit(browser, "Pools")
        browser.click("Add LVM pool")
        submit(browser, "Add", {"Name": "san", "Device": "vg0"})
        browser.wait_for_text("absolute path of a block device", ALERT)
        submit(browser, "Add", {"Device": f" {hosts['a'].device} "})
        browser.wait_for_text("san Not shared available LVM", "tbody")
        look(browser, "lvm-pools")

        san.grow(9 * GIB)
        browser.click("Grow")
        submit(browser, "Grow")
        browser.wait_for_text("Added 1 GiB")

        browser.click("Remove")
        submit(browser, "Remove")
        browser.wait("!document.querySelector('tbody').innerText.includes('LVM')")
