"""The parts of the service that need no device."""

from __future__ import annotations

import errno
import os
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.errors import VmUnavailableError, VmUnresponsiveError
from novacron.vm.storage.lvm.service import commands, direct_io, extents, inspection, messages, tags
from novacron.vm.storage.lvm.service.devices import Device, Devices
from novacron.vm.storage.lvm.service.metadata import Run


@given(st.dictionaries(st.sampled_from(["name", "vm_2"]), st.text(max_size=40)))
def test_any_text_survives_as_a_tag_of_the_characters_that_lvm_allows(
    given: dict[str, str],
) -> None:
    stored = tags.encode(given)
    assert all(re.fullmatch(r"nc\.[A-Za-z0-9_+./=:&-]+", tag) for tag in stored)
    assert tags.decode([*stored, *tags.freed_for("a")]) == given
    assert tags.wiper_of(stored) is None


@given(st.lists(st.integers(1, 9), max_size=6), st.integers(1, 30))
def test_a_volume_gets_exactly_its_size_from_free_extents(lengths: list[int], count: int) -> None:
    free = [Run(10 * index, length) for index, length in enumerate(lengths)]
    chosen = extents.choose(free, count)
    assert (chosen is None) == (count > sum(lengths))
    if chosen is not None:
        taken = [first + step for first, length in chosen for step in range(length)]
        assert len(set(taken)) == len(taken) == count
        assert set(taken) <= {first + step for first, length in free for step in range(length)}


def test_a_volume_grows_in_place_if_it_can_and_else_takes_the_smallest_gap() -> None:
    free = [Run(0, 5), Run(10, 2), Run(20, 9)]
    assert extents.choose(free, 2, follows=Run(15, 5)) == [Run(20, 2)]
    assert extents.choose(free, 2) == [Run(10, 2)]


def test_a_single_path_is_never_searched_and_its_refusal_names_the_right_device(
    tmp_path: Path,
) -> None:
    files = {
        "sda/holders/dm-0": "",
        "sda/device/wwid": "naa.1",
        "sdb/device/wwid": "naa.2",
        "sdc/device/wwid": "naa.2",
        "sdd/ro": "1",
        "dm-0/dm/uuid": "mpath-31",
        "dm-0/dm/name": "mpatha",
        "dm-1/dm/uuid": f"LVM-{'0' * 64}-novacron",
        "nbd0/ro": "0",
        "nvme0n1/wwid": "eui.3",
        "nvme0c0n1/wwid": "eui.3",
        "nvme0c0n1/hidden": "1",
    }
    for name, text in files.items():
        file = tmp_path / "class/block" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        (tmp_path / "class/block" / name.partition("/")[0] / "size").write_text(str(2**21))
    devices = Devices(sysfs=tmp_path)
    searched = [device.name for device in devices.candidates()]
    assert searched == ["dm-0", "nvme0n1", "sdb", "sdc", "sdd"]
    causes = {
        "sda": "a single path of /dev/mapper/mpatha",
        "sdb": "a LUN that is also /dev/sdc",
        "sdd": "read-only",
        "dm-1": "a volume of a pool",
    }
    for name, cause in causes.items():
        assert cause in inspection.inspect(devices, devices.by_name(name), tmp_path).obstacle


def test_a_rescan_opens_its_attribute_for_writing_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Device(tmp_path).rescan()  # no SCSI device
    attribute = tmp_path / "device/rescan"
    attribute.parent.mkdir()
    attribute.touch()
    real, modes = os.open, []

    def spy(path: Path, flags: int) -> int:
        modes.append(flags & os.O_ACCMODE)
        return real(path, flags)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", spy)
        Device(tmp_path).rescan()
    assert (modes, attribute.read_text()) == ([os.O_WRONLY], "1")


def test_a_reservation_conflict_reaches_the_node_as_a_lock_out() -> None:
    error = direct_io.explain(OSError(errno.EBADE, "Invalid exchange"), "cannot write")
    with pytest.raises(messages.LockedOutError, match="reservation conflict"):
        messages.decode_response(messages.encode_error_response(error))


def test_a_program_that_hangs_or_is_missing_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(VmUnresponsiveError, match="sleep 600 has not finished"):
        commands.run(["sleep", "600"], 0.01)
    monkeypatch.setattr(commands, "_PATH", str(tmp_path))
    with pytest.raises(VmUnavailableError, match="lvm2 is not installed"):
        commands.run(["lvm", "version"], 1)
