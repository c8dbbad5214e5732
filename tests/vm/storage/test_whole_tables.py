"""Passes of qemu-img over large qcow2 files, and the chains that must not mislead the node."""

import os
import subprocess
from pathlib import Path

import pytest

from novacron.units import GIB, KIB, MIB
from novacron.vm.storage import qemu_img, table_cache, whole_tables
from tests.vm import disk_files

SIZE_BYTES = 512 * GIB
TABLES = 256


def create(path, *options, backing="", format="qcow2", size_bytes=SIZE_BYTES):
    options += ("-u", "-b", backing, "-F", format) if backing else ()
    disk_files.qemu_img("create", "-f", "qcow2", *options, path, size_bytes)
    return path


def write(path, content, offsets):
    commands = "".join(f"write -q {content} {offset} 64k\n" for offset in offsets)
    program = ["qemu-io", "-t", "unsafe", "-f", "qcow2", path]
    subprocess.run(program, input=commands, text=True, check=True, capture_output=True)


async def reads_of_convert(source, target):
    """The counters of a process include those of the children that it has reaped."""

    def count():
        return int(Path("/proc/self/io").read_text().split("syscr:")[1].split()[0])

    before = count()
    await qemu_img.convert(source, target, format="qcow2", what="copy", sandbox=None)
    return count() - before


async def test_a_copy_reads_each_table_of_the_chain_at_once(tmp_path):
    # The count includes the event loop's wake-ups, which vary. So the tables map next to no data.
    base = create(tmp_path / "base.qcow2")
    write(base, "-z", range(GIB, (TABLES + 1) * GIB, GIB))
    write(base, "-P 1", [0])
    top = create(tmp_path / "top.qcow2", backing="base.qcow2")
    sliced = await reads_of_convert(str(top), tmp_path / "sliced")  # A name is passed on as it is.
    assert await reads_of_convert(top, tmp_path / "whole") < sliced - 8 * TABLES
    disk_files.qemu_img("compare", top, tmp_path / "whole")


async def test_a_commit_takes_files_with_other_clusters_and_formats(tmp_path):
    (tmp_path / "image.qcow2").write_bytes(b"raw".ljust(MIB, b"\1"))
    base = create(
        tmp_path / "base.qcow2", "-o", "cluster_size=32k", backing="image.qcow2", format="raw"
    )
    top = create(tmp_path / "top.qcow2", backing="base.qcow2")
    write(top, "-P 2", [0, SIZE_BYTES - 64 * KIB])
    assert await whole_tables.options_of(top) == {
        "l2-cache-entry-size": 64 * KIB,
        "backing": {"l2-cache-entry-size": 32 * KIB},
    }
    disk_files.qemu_img("convert", "-O", "qcow2", top, tmp_path / "before")
    await qemu_img.commit(top, what="merge", sandbox=qemu_img.Sandbox([], [tmp_path]))
    disk_files.qemu_img("compare", base, tmp_path / "before")


@pytest.mark.parametrize("kind", ["missing", "small", "fifo", "link", "garbage"])
async def test_other_files_are_left_to_qemu(tmp_path, kind):
    below = tmp_path / "below.qcow2"
    if kind == "small":
        create(below, size_bytes=table_cache.DEFAULT_CACHE_DISK_BYTES)
    elif kind == "fifo":
        os.mkfifo(below)
    elif kind == "link":
        below.symlink_to(create(tmp_path / "other.qcow2"))
    elif kind == "garbage":
        below.write_bytes(b"x" * KIB)
    assert await whole_tables.name_of(below) == str(below)
    assert "backing" not in await whole_tables.options_of(
        create(tmp_path / "a", backing=below.name)
    )


async def test_a_chain_that_loops_ends(tmp_path):
    create(tmp_path / "a.qcow2", backing="b.qcow2")
    name = await whole_tables.name_of(create(tmp_path / "b.qcow2", backing="a.qcow2"))
    assert name.count("l2-cache-entry-size") == whole_tables.MAX_FILES
