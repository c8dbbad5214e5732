"""The UEFI variables that come along with a VM's files decide about its Secure Boot."""

import gzip
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.orchestration.imports.requests import PlanImport, SendVm
from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.errors import VmInvalidError
from novacron.vm.foreign.descriptor import read_descriptor
from novacron.vm.foreign.package import find_disk_file
from novacron.vm.foreign.variables_file import decode, encode, store_in
from novacron.vm.storage.images.file_streams import Upload
from novacron.vm.uefi import templates
from tests.orchestration.qemu_host import MIB, Host, ended
from tests.orchestration.storage.test_firmware_changes import doctor
from tests.orchestration.vms.test_identity import pack, parts_of
from tests.vm.uefi.stores import store
from tests.vm_names import vm_named

CONFIGURATION = """memory: 128
bios: ovmf
machine: q35
virtio0: local:root.raw
efidisk0: local-lvm:vm-100-Disk-1,efitype=4m,pre-enrolled-keys={}
"""


@pytest.fixture
def own():
    return store(["Talos"], ["Talos KEK"])


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path / "node")
    yield host
    host.end()


@pytest.mark.parametrize("options", [[], ["-c"], ["-o", "cluster_size=512,compat=0.10"]])
def test_the_store_is_read_from_a_qcow2_file(own, tmp_path, options):
    raw, image = tmp_path / "raw", tmp_path / "image"
    raw.write_bytes(own + bytes(MIB))
    subprocess.run(["qemu-img", "convert", "-O", "qcow2", *options, raw, image], check=True)
    assert store_in(image.read_bytes()) == store_in(raw.read_bytes()) == decode(encode(own)) == own
    assert store_in(image.read_bytes()[:1000]) == store_in(own[:-1]) == b""


@given(st.integers(0, 2**64 - 1), st.integers(0, 30), st.binary(min_size=80, max_size=200))
def test_a_damaged_file_holds_no_store(table_at, bits, rest):
    fields = bytes(12) + bits.to_bytes(4) + b"\xff" * 8 + bytes(8) + table_at.to_bytes(8)
    assert store_in(b"QFI\xfb\0\0\0\2" + fields + rest) == b""


@pytest.mark.parametrize("nvram", ["/nvram/Web_VARS.fd", "<source file='/nvram/Web_VARS.fd'/>"])
def test_a_domain_names_the_file_of_its_variables(nvram):
    xml = f"""<domain type='kvm'><name>web</name><memory>65536</memory>
        <os firmware='efi'><type>hvm</type><nvram>{nvram}</nvram></os><devices>
        <disk type='file'><source file='/web.raw'/><target dev='vda'/></disk></devices></domain>"""
    assert read_descriptor(xml).variables_file == "Web_VARS.fd"


@pytest.mark.parametrize(
    ("variables", "disk"),
    [
        ("fast:vm-100-disk-0", "slow:vm-100-disk-0"),
        ("local:100/vm-100-disk-0.qcow2", "slow:vm-100-disk-0"),
        ("fast:vm-100-disk-0", "local:100/vm-100-disk-0.raw"),
    ],
)
def test_variables_and_a_disk_of_one_name_are_not_taken_for_each_other(variables, disk):
    vm = read_descriptor(f"memory: 128\nbios: ovmf\nscsi0: {disk}\nefidisk0: {variables}\n")
    [name] = vm.disks[0].files
    sent = {vm.variables_file: "variables", f"{name}.vmdk": "disk"}
    assert sent[find_disk_file(sent, name)[0]] == "disk"
    assert sent[find_disk_file(sent, vm.variables_file)[0]] == "variables"
    with pytest.raises(VmInvalidError, match="is missing"):
        find_disk_file([name], vm.variables_file)


async def test_the_variables_among_the_files_decide(host, own, tmp_path):
    (tmp_path / "root.raw").write_bytes(bytes(MIB))
    async with host.running() as parts:

        async def imported(name, variables, enrolled, compress=bytes):
            (tmp_path / "100.conf").write_text(CONFIGURATION.format(enrolled))
            (tmp_path / "vm-100-Disk-1.raw").write_bytes(variables + bytes(9 * MIB))
            files = [tmp_path / one for one in ("100.conf", "root.raw", "vm-100-Disk-1.raw")]
            upload = Upload(parts_of(compress(pack(files).read_bytes())))
            request = SendVm(name=name, foreign=True)
            result = await ended(parts, await parts.foreign_imports.receive(request, "", upload))
            vm = vm_named(parts.inventory, name)
            kept = await state_files.read(parts.pools, variables_file(vm)) == variables
            return vm.secure_boot, kept, "UEFI" in " ".join(result["not_carried_over"])

        request = PlanImport(name="web", descriptor=CONFIGURATION.format(0))
        plan = await parts.foreign_imports.plan(request)
        assert (plan["secure_boot"], plan["uefi_variables_file"]) == (False, "vm-100-Disk-1")
        assert "import vm-100-Disk-1 too" in " ".join(plan["not_carried_over"])
        request = request.model_copy(update={"uefi_variables": encode(own)})
        plan = await parts.foreign_imports.plan(request)
        assert (plan["secure_boot"], "UEFI" in " ".join(plan["not_carried_over"])) == (True, False)

        assert await imported("own", own, 0) == (True, True, False)
        assert await imported("packed", own, 0, gzip.compress) == (True, True, False)
        assert await doctor(parts) == ("ok", "")
        plain = templates.find_template(secure_boot=False).content
        assert await imported("plain", plain, 1) == (False, True, False)
        assert await imported("unread", b"VMware", 1) == (True, False, True)
