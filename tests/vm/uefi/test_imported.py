"""The variables of another hypervisor's VM decide about Secure Boot, and keep leading to the loader."""

import struct
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.orchestration.vms.secure_boot import notes_on_own_keys
from novacron.vm.devices.secure_boot_status import status_of
from novacron.vm.uefi import keys, templates
from novacron.vm.uefi.boot_entries import shortened
from novacron.vm.uefi.imported import LOST_IDLE_KEYS, import_variables
from novacron.vm.uefi.variable_store import Variable, read_variables
from tests.vm.uefi.stores import (
    INSTALLED,
    KEK_2023,
    OF_2011,
    OF_2023,
    changed,
    install_old_package,
    store,
)

OFF = {keys.ENABLED: Variable(3, bytes(28), b"\0")}


def node(kind, subtype, data=b""):
    return struct.pack("<BBH", kind, subtype, 4 + len(data)) + data


def text(words):
    return f"{words}\0".encode("utf-16-le")


def partition(signature_kind=2):
    return node(4, 1, struct.pack("<IQQ16sBB", 1, 2048, 4096, b"g" * 16, 2, signature_kind))


PCI = node(2, 1, bytes(8)) + node(1, 1, b"\0\5")
SCSI, MAC, END = node(3, 2, bytes(4)), node(3, 11, bytes(33)), node(0x7F, 0xFF)
FILE = node(4, 4, text(r"\EFI\debian\shimx64.efi"))


def entries(path, description="debian", attributes=1):
    option = struct.pack("<IH", attributes, len(path)) + text(description) + path + b"arguments"
    found = {"Boot000A": option, "BootOrder": b"\x0a\0"}
    return {(keys.GLOBAL, name): Variable(7, bytes(28), data) for name, data in found.items()}


@pytest.mark.parametrize(
    ("hardware", "rest"),
    [
        (PCI + SCSI, partition() + FILE + END),
        (PCI, partition() + END),
        (PCI, partition(1) + partition(1) + FILE + END),  # a logical partition
        (PCI + SCSI, FILE + END),
        (PCI + partition(0), FILE + END),
        (PCI, partition() + FILE + END + PCI + FILE + END),
        (b"", partition() + FILE + END),
        (b"", PCI + SCSI + END),
        (b"", PCI + MAC + END),
        (b"", PCI + node(4, 2, bytes(20)) + FILE + END),
        (b"", node(4, 7, bytes(16)) + node(4, 6, bytes(16)) + END),  # the firmware's shell
    ],
)
def test_a_boot_entry_loses_only_the_hardware_before_its_loader(hardware, rest):
    assert shortened(entries(hardware + rest)) == (entries(rest), [])


@pytest.mark.parametrize("path", [PCI + MAC + partition() + FILE + END, PCI + FILE, b"\1\1\0\0"])
def test_an_entry_that_cannot_be_shortened_is_listed_with_the_fallback_loader(path):
    own = changed(Path(INSTALLED).read_bytes(), entries(path, "san\x1b[2J"))
    [loss] = import_variables(own).losses
    assert "Boot000A san?[2J" in loss
    assert "EFI/BOOT/BOOTX64.EFI" in loss
    assert shortened(entries(path, attributes=0)).dead == []


@given(st.binary(max_size=80), st.binary(max_size=5))
def test_whatever_a_guest_calls_a_boot_entry_is_kept_or_shortened(data, order):
    for option in (data, entries(data)[keys.GLOBAL, "Boot000A"].data):
        own = {(keys.GLOBAL, "Boot000A"): option, (keys.GLOBAL, "BootOrder"): order}
        result = shortened({name: Variable(7, b"", one) for name, one in own.items()}).variables
        assert result.keys() == own.keys()
        assert len(result[keys.GLOBAL, "Boot000A"].data) <= len(option)


def test_own_keys_are_enforced_and_no_others_join_them_also_from_a_padded_volume():
    own = store(["Talos"], ["Talos KEK"])
    imported = import_variables(own + bytes(100_000))
    assert (imported.secure_boot, imported.losses) == (True, ())
    assert imported.content == own


def test_variables_that_do_not_enforce_secure_boot_do_not_get_it():
    plain = templates.find_template(secure_boot=False).content
    assert import_variables(plain) == (plain, False, ())
    assert import_variables(changed(Path(INSTALLED).read_bytes(), OFF))[1:] == (False, ())
    idle = import_variables(changed(store(["Talos"], ["Talos KEK"]), OFF))
    assert (idle.secure_boot, idle.losses) == (False, (LOST_IDLE_KEYS,))
    assert keys.PK not in read_variables(idle.content)
    assert import_variables(b"VMware's own format") is None


def test_idle_own_keys_are_listed_as_lost_also_beside_microsofts():
    both = changed(store(["Database Key", *OF_2011], ["Key Exchange Key"]), OFF)
    assert import_variables(both).losses == (LOST_IDLE_KEYS,)
    assert import_variables(changed(store(OF_2011, ["KEK 2011"]), OFF)).losses == ()


def test_nothing_advises_a_guest_with_own_keys_to_add_microsofts():
    own = store(["Talos"], ["Talos KEK"])
    assert status_of("web", own).warning() == ""
    warning = status_of("web", changed(own, OFF)).warning()
    assert "switched off" in warning
    assert "--renew-keys" not in warning


async def test_a_change_of_firmware_names_own_keys_also_beside_microsofts(monkeypatch, tmp_path):
    add_template = install_old_package(monkeypatch, tmp_path)
    both = store(["Database Key", *OF_2023], [KEK_2023])
    assert "only in the trash" in (await notes_on_own_keys(both, are_kept=False))[0]
    assert await notes_on_own_keys(store(OF_2011, ["KEK 2011"]), are_kept=False) == []
    add_template(both)  # Now they are the host's, and come back with --secure-boot.
    assert await notes_on_own_keys(both, are_kept=False) == []
