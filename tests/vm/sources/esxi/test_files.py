"""What is read from ESXi's files and commands."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.units import MIB
from novacron.vm.sources.esxi import vim_cmd
from novacron.vm.sources.esxi.files import Flat, Vmx, read_descriptor, read_holes
from tests.vm.sources.stand_in_lab import vmdk_descriptor, vmx

DESCRIPTOR = vmdk_descriptor("my disk-flat.vmdk", MIB)


def mapping(*runs):
    return "".join(f"[{at:12}:{length:12}] --> [{kind} :(0 --> 1)]\n" for at, length, kind in runs)


def test_a_descriptor_names_its_flat_file():
    found = read_descriptor("scsi0:0", "/vmfs/volumes/a/b/my disk.vmdk", DESCRIPTOR.encode())
    assert found == Flat("/vmfs/volumes/a/b/my disk-flat.vmdk", MIB)


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("my disk-flat.vmdk", "vsan://5225/ce84", "vSAN"),
        ("my disk-flat.vmdk", "vvol://5225/naa.6", "vVol"),
        ("parentCID=ffffffff", "parentCID=0a1b2c3d", "VMware snapshot"),
        ('"vmfs"', '"vmfsPassthroughRawDeviceMap"', "raw device mapping"),
        ("#DDB", 'ddb.iofilters = "spm:vmwarevmcrypt"', "encrypted"),
        (" VMFS ", " SESPARSE ", "not one flat file"),
        ("#DDB", 'RW 8 VMFS "second"', "not one flat file"),
        ("RW 2048", "RW 0", "not one flat file"),
        ("my disk", "\0", "not one flat file"),
    ],
)
def test_a_disk_that_cannot_be_read_is_refused_by_name(old, new, cause):
    assert cause in read_descriptor("scsi0:0", "/d", DESCRIPTOR.replace(old, new).encode()).why


@pytest.mark.parametrize(
    ("runs", "holes"),
    [
        (
            [(0, 2, "NOMP --"), (2, 3, "VMFS --"), (5, 1, "NOMP --"), (6, 3, "NOMP --")],
            [0, 2, 5, 9],
        ),
        ([(0, 2, "VMFS Z-"), (2, 3, "NOMP --"), (5, 4, "NEW --")], [0, 5]),
        ([(0, 2, "VMFS --"), (2, 3, "VMFS Z-"), (5, 4, "VMFS --")], [2, 5]),
        ([(0, 9, "VMFS Z-")], [0, 9]),
        ([(0, 2, "VMFS ZC"), (2, 3, "NEW Z-"), (5, 4, "VMFS -Z")], []),
        ([(0, 2, "VMFS --"), (2, 3, "VMFS Z-")], []),
        ([(0, 2, "VMFS --"), (2, 3, "NOMP --")], []),
        ([(0, 2, "VMFS --"), (3, 7, "NOMP --")], []),
        ([(0, 9, "NOMP --")], []),
    ],
)
def test_holes_count_only_in_a_complete_map_of_vmfs(runs, holes):
    assert read_holes(mapping(*runs), 9) == holes


def test_the_guard_takes_a_free_unit_and_comes_off_cleanly():
    text = vmx("shop", [f"{number}.vmdk" for number in range(7)], **{"scsi0:8_present": "FALSE"})
    lines = Vmx("/vm.vmx", text.encode()).guard_lines("a-1")
    guarded = Vmx("/vm.vmx", "\n".join([text + lines[0], lines[1], ""]).encode())
    assert (guarded.guard_device, guarded.holder, guarded.without_guard) == ("scsi0:9", "a-1", text)


def test_an_annotation_full_of_brackets_does_not_stall_a_listing():
    assert vim_cmd.listed_ids(f"7 a [b] [ds] a/a.vmx x\n8 {'[' * MIB}") == ["7"]


@given(st.text())
def test_no_text_makes_the_readers_fail(text):
    assert read_descriptor("scsi0:0", "/d", text.encode()).why.isprintable()
    assert read_holes(text, MIB) == vim_cmd.listed_ids(text) == []
    assert vim_cmd.read_summary(text) is None
    assert vim_cmd.read_autostart(text) == {}
    assert vim_cmd.fault(text).isprintable()
    assert Vmx("/vm.vmx", text.encode()).guard_lines("a")
