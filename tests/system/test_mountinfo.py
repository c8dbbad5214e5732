"""The parser of the kernel's table of mounts."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.system import mountinfo
from novacron.system.mountinfo import Mount, mount_containing, parse_mountinfo, read_mounts

MOUNTS = """\
27 1 254:0 / / rw,relatime - ext4 /dev/vda rw,discard
36 27 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory
50 27 8:1 / /data\\040one rw,relatime shared:1 master:2 - xfs /dev/sda1 rw
51 27 8:2 / /data\\040one rw,relatime - ext4 /dev/sdb1 ro
broken line
52 27 8:3 / /cut/off rw - ext4
"""


def escape(text: str) -> str:
    return "".join(f"\\{ord(one):03o}" if one in " \t\n\\#" else one for one in text)


def test_mounts_are_read_with_their_optional_fields_and_escapes() -> None:
    mounts = parse_mountinfo(MOUNTS)
    assert [mount.id for mount in mounts] == ["27", "36", "50", "51"]
    assert mounts[1].options == ("rw", "memory")
    assert mounts[2] == Mount("50", "27", "8:1", "/", "/data one", "xfs", "/dev/sda1", ("rw",))


@given(st.text(), st.text(), st.text() | st.just("-"))
def test_any_paths_and_any_source_survive_the_table(root: str, point: str, source: str) -> None:
    line = f"1 0 8:1 /{escape(root)} /{escape(point)} rw shared:1 - tmpfs {escape(source)} ro\n"
    expected = Mount("1", "0", "8:1", f"/{root}", f"/{point}", "tmpfs", escape(source), ("ro",))
    assert parse_mountinfo(line) == [expected]


@given(st.text(alphabet=" -\n\\07a"))
def test_no_text_makes_the_parser_fail(text: str) -> None:
    assert len(parse_mountinfo(text)) <= text.count(" - ")


def test_a_path_lies_on_the_innermost_and_latest_mount() -> None:
    mounts = parse_mountinfo(MOUNTS)
    assert mount_containing("/data one/x", mounts) == mounts[3]
    assert mount_containing("/data oneself", mounts) == mounts[0]
    assert mount_containing("/x", []) is None


def test_a_mount_point_keeps_its_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "table").write_bytes(b"1 0 8:1 / /a\r\xff rw - ext4 /dev/sda1 rw\n")
    monkeypatch.setattr(mountinfo, "MOUNTINFO", str(tmp_path / "table"))
    assert [os.fsencode(mount.point) for mount in read_mounts()] == [b"/a\r\xff"]


def test_this_host_has_proc_mounted() -> None:
    found = mount_containing("/proc/self", read_mounts())
    assert found is not None
    assert found.type == "proc"
