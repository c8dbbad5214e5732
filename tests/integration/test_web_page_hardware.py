"""A VM's hardware on the web page, in Chromium, before a real node."""

import pytest

from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import done, log_in, look, submit, visit
from tests.integration.test_web_page_networks import node as node
from tests.lab.privilege import needs_lab
from tests.orchestration.storage.test_copies import ISO

pytestmark = [needs_lab, pytest.mark.slow]


def test_a_windows_vm_is_created_and_its_devices_are_changed(node, browser, tmp_path):
    (tmp_path / "setup.iso").write_bytes(ISO)
    node.run("image", "import", str(tmp_path / "setup.iso"))
    log_in(browser, node)
    visit(browser, "VMs")
    browser.click("Create VM")
    browser.click("More options")
    browser.fill("Guest OS", "Windows")
    browser.evaluate("document.querySelector('[name=os]').dispatchEvent(new Event('change'))")
    fields = {"Name": "desk", "Second CD-ROM": "setup", "TPM": "Off"}
    submit(browser, "Create", fields | {"Memory": "256M", "Start after": False})
    done(browser, "Create VM")
    browser.click("desk")
    browser.wait_for_text("UEFI with Secure Boot")
    browser.click("Devices")
    look(browser, "devices")
    uuid = "7b1f0c5e-2a41-4d6b-9c33-0e5d8a6f1b20"
    fields = {"Boot order": "cdrom2, root", "Bus of root": "virtio", "NIC queues": "1"}
    fields |= {"Disk cache": "Direct I/O", "NIC receive ring": "512"}
    submit(browser, "Save", fields | {"UUID": uuid})
    browser.wait_for_text(uuid)
    browser.wait_for_text(node.ask("vms/desk")["generation_id"])
    browser.wait_for_text("cdrom2, root")
    browser.wait_for_text("Microsoft Corporation UEFI CA 2011")
    browser.click("Rebuild")
    browser.wait_for_text("desk loses disk root to the trash", "dialog")
    look(browser, "rebuild")
    submit(browser, "Rebuild")
    done(browser, "Rebuild desk")
    browser.click("Firmware")
    look(browser, "firmware")
    submit(browser, "Save", {"Firmware": "BIOS"})
    browser.wait_for_text("desk loses its present UEFI variables", "dialog")
    browser.click("Save anyway")
    browser.wait("!document.querySelector('dialog')")
    browser.wait_for_text("Firmware BIOS")
    browser.click("Disks", ".tabs")
    browser.click("Eject")
    browser.wait_for_text("empty", "tbody")
    browser.click("Add CD-ROM")
    submit(browser, "Insert")
    browser.wait_for_text("cdrom3", "tbody")
    look(browser, "cdroms")
    vm = node.ask("vms/desk")
    assert (vm["vmgenid"], vm["uuid"], vm["nic_queues"]) == (True, uuid, 1)
    assert (vm["disk_cache"], vm["nic_ring"], vm["io_threads"]) == ("direct", 512, False)
    assert (vm["cpus"], vm["tpm"], vm["nics"][0]["model"]) == (2, False, "e1000e")
    assert (vm["disks"][0]["bus"], vm["disks"][0]["size_bytes"]) == ("virtio", 64 * 2**30)


def test_a_running_vm_grows_within_its_maxima(node, browser):
    log_in(browser, node)
    visit(browser, "VMs")
    browser.click("Create VM")
    browser.click("More options")
    fields = {"Name": "db", "Memory": "64M", "Disk size": "1M"}
    submit(browser, "Create", fields | {"Maximum vCPUs": "2", "Maximum memory": "1G"})
    done(browser, "Create VM")
    browser.click("db")
    browser.wait_for_text("Up to 2 vCPUs and 1 GiB of memory, in multiples of 128 MiB")
    browser.click("Edit")
    submit(browser, "Save", {"Description": "Holds the orders"})
    browser.wait_for_text("Holds the orders")
    assert "vm.grow" not in str(node.ask("tasks"))
    browser.click("Edit")
    look(browser, "edit-maxima")
    submit(browser, "Save", {"vCPUs": "3", "Memory": "192M"})
    browser.wait_for_text("Added 128 MiB of memory.", "#notices")
    browser.wait_for_text("started with a maximum of 2 vCPUs", "#notices")
    browser.wait_for_text("Size 1 vCPU and 192 MiB of memory")
    browser.wait_for_text("3 vCPUs at the next start")
    look(browser, "grown")
    browser.click("Edit")
    submit(browser, "Save", {"Maximum vCPUs": ""})
    browser.wait_for_text("Maximum 1 GiB of memory")
