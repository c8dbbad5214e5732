"""Moving in through the web page, in Chromium, before a real node and Debian's libvirt."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.browser import Browser
from bench.lab.libvirt_host import LibvirtHost
from bench.lab.netns import Lab
from novacron.data_directory import DataDirectory
from novacron.vm.sources import keys
from tests.guides import old_host
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, log_in, log_in_as_member, look, submit, visit
from tests.integration.two_nodes import LocalNode, local_nodes
from tests.lab.privilege import needs_lab
from tests.vm.launching import nothing_left

pytestmark = [needs_lab, pytest.mark.slow]

MOVE_IN = "Move in from another hypervisor"
MARKUP = "<img/src=x>"


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[tuple[LocalNode, LibvirtHost]]:
    """Also keeps this thread in the node's namespace, so that a later browser starts there."""
    with Lab() as lab:
        host = lab.namespace("host")
        host.configure("link add br0 type bridge", "link set br0 up")
        with (
            LibvirtHost(tmp_path / "kvm1", lab, host) as source,
            host.entered(),
            local_nodes(tmp_path, "one") as (node,),
            nothing_left(DataDirectory(node.data)),
        ):
            old_host.add_vms(source)
            source.virsh("desc", "wiki", f"tags: {MARKUP}")
            node.settings["system.name"] = "node-a"
            node.start()
            node.run("network", "create", "lan", "--bridge", "br0")
            yield node, source


def search(browser: Browser, text: str) -> None:
    browser.click("Search")
    browser.evaluate("document.activeElement.select()")
    browser.type(text)
    browser.wait(f"[...document.querySelectorAll('tbody tr')].every((row) => row.innerText.includes({text!r}))")  # fmt: skip


def add_source(browser: Browser, node: LocalNode, source: LibvirtHost) -> None:
    browser.click(MOVE_IN)
    browser.wait_for_text("No sources yet")
    browser.click("Add source")
    submit(browser, "Continue", {"Name": "old", "Address": f"root@{source.link.host}"})
    browser.wait_for_text(keys.fingerprint(source.host_key), "dialog")
    look(browser, "source-host-key")
    browser.click("Add")
    assert browser.evaluate("document.querySelector('[name=confirmed]').matches(':invalid')")
    assert node.ask("sources")["sources"] == []
    submit(browser, "Add", {"The fingerprints": True})

    browser.wait_for_text("Authorize the cluster's key")
    look(browser, "source-authorize")
    source.authorize(browser.evaluate("document.querySelector('textarea').value"))
    browser.click("Try again")
    browser.wait_for_text(f"wiki {MARKUP} stopped", "tbody")
    browser.wait_for_text("watchdog", "tbody")
    assert "--map-network" not in browser.text()
    look(browser, "source-vms")


def test_moving_in_needs_no_terminal(
    hosts: tuple[LocalNode, LibvirtHost], browser: Browser
) -> None:
    node, source = hosts
    log_in(browser, node)
    visit(browser, "VMs")
    add_source(browser, node, source)

    search(browser, "wiki")
    browser.click("Try", "tbody")
    submit(browser, "Check")
    submit(browser, "Start trial")
    done(browser, "Try wiki")
    assert all(nic["isolated"] for nic in node.ask("vms/wiki-trial")["nics"])
    browser.click("End trial")
    submit(browser, "Discard")
    submit(browser, "Close")

    source.link.limit(old_host.SLOW_BITS_PER_SECOND)
    search(browser, "shop")
    browser.click("Import", "tbody")
    submit(browser, "Check", {"Network for br0": "lan"})
    browser.wait_for_text("It will be shut down at the source", "dialog")
    assert "watchdog" in browser.text("dialog")
    assert source.state("shop") == "running"
    look(browser, "source-plan")
    submit(browser, "Import")
    done(browser, "Import shop")
    browser.click("shop", ".card")
    browser.wait_for_text("Original shop at old Copying root")
    look(browser, "source-progress")
    assert source.state("shop") == "shut off"
    browser.click("Limit rate")
    submit(browser, "Save", {"Rate limit": "16 Mbit/s"})
    browser.wait_for_text("Rate limit 1.9 MiB/s")
    browser.click("Cancel import")
    browser.wait_for_text("The guest has written nothing here", "dialog")
    look(browser, "source-cancel")
    submit(browser, "Delete and go back")
    submit(browser, "Close")
    browser.wait_for_text("No VMs yet")

    source.link.limit(None)
    browser.click(MOVE_IN)
    browser.click("old")
    search(browser, "wave-1")
    browser.click("Select all")
    browser.click("Import 2 VMs")
    submit(browser, "Check", {"Network for br0": "None"})
    browser.wait_for_text("The VMs arrive in this order. db, on node-a", "dialog")
    submit(browser, "Import")
    done(browser, "Import 2 VMs")
    assert [node.ask(f"vms/{name}")["state"] for name in ("db", "app")] == ["running"] * 2
    browser.wait_for_text("Here as app", "main")
    browser.wait("!document.body.innerText.includes('Imports under way')")

    browser.click("Edit")
    submit(browser, "Continue", {"Credentials": "A key that"})
    browser.wait_for_text("Authorize the cluster's key")
    browser.click("Remove")
    submit(browser, "Remove")
    browser.wait_for_text("No sources yet")

    node.run("project", "create", "shop")
    log_in_as_member(browser, node, "shop")
    browser.wait_for_text("This view requires the admin role")
    visit(browser, "VMs")
    assert MOVE_IN not in browser.text()
