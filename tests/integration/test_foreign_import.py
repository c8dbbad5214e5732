"""VMs of other hypervisors, imported into a real node from the command line and the web page."""

import gzip
import json
import lzma
import random
import subprocess

import pytest
import yaml

from tests.integration.commands import run_here
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import log_in, look, submit, visit
from tests.vm.disk_files import opened_by_qemu
from tests.vm.foreign.samples import DOMAIN, MAC, OVF, PROXMOX, convert, pack, write_ovf
from tests.vm.publisher import mirror

pytestmark = pytest.mark.slow
VMX = """displayName = "My VM"
memsize = "256"
scsi0:0.present = "TRUE"
scsi0:0.fileName = "My VM.vmdk"
scsi0:1.present = "TRUE"
scsi0:1.fileName = "data.vmdk"
"""


@pytest.fixture
def node(stopped):
    stopped[0].start()
    return stopped[0]


@pytest.fixture
def disk(tmp_path):
    """A raw disk with holes, which ends in the middle of a page."""
    path = tmp_path / "vm-100-disk-0.raw"
    with path.open("wb") as file:
        for offset in (4096, 3 << 20, (8 << 20) - 512):
            file.seek(offset)
            file.write(random.Random(offset).randbytes(65536))
    return path


@pytest.fixture
def cli(node):
    def run(*words, fails=False):
        done = run_here(*map(str, words), "--config", str(node.configuration))
        assert bool(done.status) == fails, done.out + done.err
        return done.err if fails else done.out

    return run


def assert_holds(node, cli, name, disk, *disk_names):
    vm = json.loads(cli("vm", "show", name, "--json"))
    for one in disk_names:
        [volume] = node.data.rglob(f"{vm['id']}/{one}*.qcow2")
        subprocess.run(["qemu-img", "compare", "-q", disk, volume], check=True)
    return vm


def test_each_descriptor_format_is_imported_as_a_vm_with_its_data(node, cli, disk, tmp_path):
    ovf, manifest, vmdk = files = write_ovf(tmp_path, disk)
    assert f"e1000e, {MAC}, in network user, from NIC 1 (VM Network), as ens3" in cli(
        "vm", "import", pack(files), "--dry-run"
    )
    losses = cli("vm", "import", pack(files[::-1])).partition("not carried over:")[2]
    assert "\n  device <b>Sound" in losses
    assert (
        "the name of NIC 1 in the guest, which the descriptor does not tell: it becomes ens3"
        in losses
    )
    assert assert_holds(node, cli, "shop", disk, "root")["nics"][0]["mac"] == MAC
    assert "already exists" in cli("vm", "import", ovf, "--dry-run", fails=True)

    packed = gzip.compress(vmdk.read_bytes())
    for number, chunk in enumerate((packed[:150000], packed[150000:])):
        (tmp_path / f"{vmdk.name}.{number:09}").write_bytes(chunk)
    stored = f'ovf:compression="gzip" ovf:chunkSize="150000" ovf:size="{len(packed)}" ovf:href'
    ovf.write_text(OVF.replace("ovf:href", stored), "utf-16")
    manifest.write_text("\n")
    said = cli("vm", "import", ovf, "--name", "twin", "--memory", "128M")
    assert f"{MAC}, which is in use" in said
    assert "no checksum for shop.ovf" in said
    assert assert_holds(node, cli, "twin", disk, "root")["memory_bytes"] == 128 << 20

    (domain := tmp_path / "dump").write_text(DOMAIN)
    convert(disk, tmp_path / "mail.qcow2")
    convert(disk, flat := tmp_path / "esx.vmdk", "-o", "subformat=monolithicFlat")
    assert "--disk sda=FILE" in cli("vm", "import", domain, fails=True)
    assert "NIC 2 (dmz)" in cli("vm", "import", domain, "--disk", f"sda={flat}")
    assert_holds(node, cli, "mail-server", disk, "root", "disk1")

    (config := tmp_path / "100.conf").write_text(PROXMOX)
    assert "vmxnet3" in cli("vm", "import", config, "--disk", f"sata0={disk}")
    assert_holds(node, cli, "wiki", disk, "root", "disk1")
    assert not [*node.data.glob("vm/**/incoming/*")]


def test_a_refused_import_leaves_nothing(node, cli, disk, tmp_path):
    def refusal(*words):
        return cli("vm", "import", *words, fails=True)

    ovf, _, vmdk = files = write_ovf(tmp_path, disk)
    assert "nowhere" in refusal(ovf, "--network", "nowhere")
    assert "shop-disk1.vmdk is missing" in refusal(pack([ovf]))
    ova = pack(files)
    ova.write_bytes(ova.read_bytes()[:100000])
    assert "truncated" in refusal(ova)
    vmdk.write_bytes(vmdk.read_bytes() + bytes(512))
    for source in (ovf, pack(files)):
        assert "does not match its SHA256" in refusal(source)
    (tmp_path / "elsewhere").mkdir()
    vmdk.symlink_to(vmdk.rename(tmp_path / "elsewhere/disk"))
    for source in (ovf, pack(files)):
        assert "outside the import" in refusal(source)

    # The first disk is in place by the time the second is refused.
    (config := tmp_path / "100.conf").write_text(PROXMOX)
    convert(disk, second := tmp_path / "vm-100-disk-1.qcow2", "-B", str(disk), "-F", "raw")
    assert "backing" in refusal(config)
    second.write_bytes(disk.read_bytes()[: 1 << 20])
    assert "declares the format qcow2" in refusal(config)
    cut = second.rename(tmp_path / "cut.raw")
    assert "the descriptor says 8" in refusal(config, "--disk", f"sata0={cut}")
    assert "wiki" not in cli("vm", "list")
    for name in ("incoming", "machines"):
        [directory] = node.data.glob(f"vm/**/{name}")
        assert not [*directory.iterdir()]


def test_archives_and_vmware_folders_are_previewed_and_imported(node, cli, disk, tmp_path):
    def preview_and_import(file, name, *disk_names):
        assert f"would import {name}" in cli("vm", "import", file, "--name", name, "--dry-run")
        cli("vm", "import", file, "--name", name)
        assert_holds(node, cli, name, disk, *disk_names)

    files = write_ovf(tmp_path, disk)
    (packed := tmp_path / "shop.ova.xz").write_bytes(lzma.compress(pack(files).read_bytes()))
    preview_and_import(packed, "packed", "root")
    packed.write_bytes(packed.read_bytes()[:-30000])
    assert "truncated" in cli("vm", "import", packed, "--name", "cut", "--dry-run", fails=True)
    assert "truncated" in cli("vm", "import", packed, "--name", "cut", fails=True)

    (folder := tmp_path / "My VM").mkdir()
    for file in files[1:]:
        file.rename(folder / file.name)
    files[0].write_text(OVF.replace("shop-disk1", "My%20VM/shop-disk1"))
    preview_and_import(files[0], "nested", "root")

    (vmx := folder / "My VM.vmx").write_text(VMX)
    convert(disk, folder / "My VM.vmdk", "-o", "subformat=twoGbMaxExtentSparse")
    convert(disk, folder / "data.vmdk", "-o", "subformat=monolithicFlat")
    preview_and_import(vmx, "folder", "root", "disk1")
    subprocess.run(["zip", "-qr", "vm.zip", folder.name], cwd=tmp_path, check=True)
    preview_and_import(tmp_path / "vm.zip", "zipped", "root", "disk1")
    with opened_by_qemu(flat := folder / "data-flat.vmdk", "raw"):
        assert "in use" in cli("vm", "import", vmx, "--dry-run", fails=True)
        assert "in use" in cli("image", "import", flat, fails=True)
    flat.unlink()
    assert flat.name in cli("vm", "import", vmx, "--dry-run", fails=True)

    cli("vm", "export", "packed", export := tmp_path / "export.tar")
    assert "already exists" in cli("vm", "import", export, "--dry-run", fails=True)
    assert f"{MAC}, which is in use" in cli("vm", "import", export, "--name", "b", "--dry-run")
    subprocess.run(["gzip", export], check=True)
    assert f"gunzip {export}.gz" in cli("vm", "import", f"{export}.gz", fails=True)
    said = cli("vm", "import", disk, fails=True)
    assert disk.name in said
    assert "image import" in said
    assert not [*node.data.glob("vm/**/incoming/*")]


def test_an_image_is_verified_with_the_list_at_a_url(cli, disk, tmp_path):
    with mirror(catalog := tmp_path / "catalog", disk.read_bytes()):
        entry = yaml.safe_load(catalog.read_text())["debian/13"]
        options = ("--kind", "disk", "--checksum", entry["checksum"])
        cli("image", "import", entry["url"], *options)
        (other := tmp_path / entry["url"].rpartition("/")[2]).write_bytes(bytes(4096))
        assert "mismatch" in cli("image", "import", other, "--name", "b", *options, fails=True)


def test_the_page_previews_and_imports(node, cli, disk, tmp_path, browser):
    files = write_ovf(tmp_path, disk)
    log_in(browser, node)
    visit(browser, "VMs")
    browser.click("Import VM")
    submit(browser, "Dry run", {"Files": files[0]})
    browser.wait_for_text("Missing disks: shop-disk1.vmdk", "dialog")
    submit(browser, "Dry run", {"Files": pack(files)})
    browser.wait_for_text("device <b>Sound", "dialog")
    browser.wait_for_text("(VM Network), as ens3", "dialog")
    browser.wait_for_text("preparing-guests.md#nics", "dialog li a")
    look(browser, "import")
    (packed := tmp_path / "shop.ova.gz").write_bytes(gzip.compress(pack(files).read_bytes()))
    submit(browser, "Dry run", {"Files": packed, "Memory": "384M"})
    browser.wait_for_text("384", "dialog [aria-live]")
    submit(browser, "Import", {})
    browser.wait_for_text("device <b>Sound", "#notices")
    assert_holds(node, cli, "shop", disk, "root")

    (config := tmp_path / "100.conf").write_text(PROXMOX, "utf-16")
    convert(disk, second := tmp_path / "vm-100-disk-1.qcow2")
    browser.click("Import VM")
    browser.wait_for_text("Dry run", "dialog")
    chooser = browser.send_command(
        "Runtime.evaluate", expression="document.querySelector('[multiple]')"
    )
    chosen = [str(one) for one in (disk, config, second)]
    browser.send_command(
        "DOM.setFileInputFiles", files=chosen, objectId=chooser["result"]["objectId"]
    )
    submit(browser, "Import", {"Networks": "user"})
    browser.wait_for_text("VLAN 40 of net0", "#notices")
    assert_holds(node, cli, "wiki", disk, "root", "disk1")
