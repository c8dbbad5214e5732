"""Vendors' images and the catalog, in Chromium and on the command line."""

import hashlib
import lzma

import pytest

from tests.integration import test_web_page
from tests.integration.test_web_page import log_in, submit, visit
from tests.vm.disk_files import qemu_img
from tests.vm.publisher import mirror
from tests.waiting import wait_until

browser, hosts = test_web_page.browser, test_web_page.hosts


@pytest.mark.slow
def test_images_come_from_an_upload_and_from_the_catalog(hosts, browser, tmp_path):
    node, _ = hosts
    qemu_img("create", "-f", "vmdk", tmp_path / "disk", "1M")
    file = tmp_path / "shop.vmdk.xz"
    file.write_bytes(content := lzma.compress((tmp_path / "disk").read_bytes()))
    node.settings["vm.image_catalog"] = str(tmp_path / "catalog")
    with mirror(tmp_path / "catalog", content):
        node.start()
        node.run("vm", "create", "web", "--image", "debian/13", "--no-start")
        node.run("image", "import", "alpine/3.24")
        assert "rocky/9" in str(node.run("image", "catalog"))
        log_in(browser, node)
        visit(browser, "Images")
        for name in ("debian-13", "alpine-3.24"):
            browser.wait_for_text(name, "tbody")
        browser.click("Upload image")
        submit(browser, "Upload", {"File": file, "Checksum": hashlib.sha512(content).hexdigest()})
        browser.wait_for_text("shop shop.vmdk.xz disk", "tbody")
        browser.click("Import from catalog")
        submit(browser, "Import", {"Image": "fedora/44"})
        browser.wait_for_text("fedora-44", "tbody")
        browser.click("Create VM")
        submit(browser, "Create", {"Name": "db", "Image": "rocky/9 (download)", "Memory": "64M"})
        wait_until(lambda: len(node.ask("vms")["vms"]) == 2)
        assert node.ask("images/rocky-9")["used_by"] == ["db"]


@pytest.mark.slow
def test_a_vm_becomes_an_image_whose_hardware_new_vms_get(hosts, browser, tmp_path):
    node, _ = hosts
    node.start()
    hardware = ("--os", "windows", "--bios", "--no-tpm", "--cpus", "3", "--memory", "96M")
    node.run("vm", "create", "gold", "--disk", "1M", "--no-start", *hardware)
    node.run("vm", "snapshot", "gold", "clean")
    created = node.run("image", "create", "first", "--from-vm", "gold", "--snapshot", "clean")
    assert "Sysprep" in str(created)
    assert "3 vCPUs, 96.0 MiB, BIOS, Windows" in str(node.run("image", "list"))
    (tmp_path / "vms.yaml").write_text("vms:\n  declared: {image: first, state: stopped}\n")
    for _ in range(2):
        node.run("apply", str(tmp_path / "vms.yaml"), "--yes")
        vm = node.ask("vms/declared")
        assert (vm["cpus"], vm["os"], vm["firmware"], vm["tpm"]) == (3, "windows", "bios", False)

    log_in(browser, node)
    visit(browser, "VMs")
    browser.click("gold", "main")
    browser.click("Create image")
    submit(browser, "Create", {"Name": "base"})
    wait_until(lambda: len(node.ask("images")["images"]) == 2)
    visit(browser, "Images")
    browser.wait_for_text("96 MiB, Windows, q35, BIOS", "tbody")
    browser.click("Create VM", "tbody")
    browser.wait_for_text("The image's hardware", "dialog[open]")
    submit(browser, "Create", {"Name": "new", "vCPUs": "1", "Start after creation": False})
    wait_until(lambda: len(node.ask("vms")["vms"]) == 3)
    vm = node.ask("vms/new")
    assert (vm["cpus"], vm["memory_bytes"], vm["os"]) == (1, 96 * 2**20, "windows")
    assert (vm["image"], vm["firmware"], vm["tpm"]) == ("base", "bios", False)
