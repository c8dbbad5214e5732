"""The variables that count are those of the stopped original, whatever the plan saw."""

import pytest

from novacron.vm.devices import state_files
from novacron.vm.devices.firmware import variables_file
from novacron.vm.sources.libvirt import Libvirt
from novacron.vm.uefi import templates
from tests.orchestration.imports.sources.admins import admin_at, define
from tests.vm.uefi.stores import store
from tests.vm_names import vm_named

pytestmark = pytest.mark.root("runs libvirtd and sshd in namespaces")


@pytest.mark.parametrize("is_enrolled", [True, False])
async def test_keys_that_change_during_the_import_decide(
    root, old, tmp_path, monkeypatch, is_enrolled
):
    own, plain = store(["Talos"], ["Talos KEK"]), templates.find_template(secure_boot=False).content
    planned, final = (plain, own) if is_enrolled else (own, plain)
    define(old, tmp_path, "shop", uefi=True, boot=False, memory_mib=128)
    nvram, mark = old.path("/var/lib/libvirt/qemu/nvram/shop_VARS.fd"), Libvirt.mark
    nvram.write_bytes(planned)

    async def change_and_mark(*arguments):
        nvram.write_bytes(final + bytes(9 * 2**20))
        return await mark(*arguments)

    monkeypatch.setattr(Libvirt, "mark", change_and_mark)
    async with admin_at(root, old) as admin:
        outcome = await admin.imported("shop")
        vm = vm_named(admin.host.inventory, "shop")
        assert vm.secure_boot == is_enrolled
        assert await state_files.read(admin.host.pools, variables_file(vm)) == final
        [warning] = [one for one in outcome["warnings"] if "Secure Boot" in one]
        assert f"turned Secure Boot {'on' if is_enrolled else 'off'}" in warning
