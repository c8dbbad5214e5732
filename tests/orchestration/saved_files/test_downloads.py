"""Archives, as GNU tar, unzip and Python read them."""

import contextlib
import io
import os
import random
import stat
import subprocess
import tarfile
import zipfile

import pytest
import trio

from novacron.orchestration.saved_files import downloads, tar_format, zip_format
from novacron.vm.errors import VmCapacityError, VmConflictError
from novacron.vm.file_reader.entries import Hole, Kind
from tests.orchestration.saved_files.stand_in import MODIFIED, Download, Node, file, folder, link

MIB = 2**20
NOISE = random.Random(1).randbytes(MIB + 7)
LONG = b"l\xe4ng " * 50
TREE = folder(
    {
        b"caf\xe9": file(b"latin", mode=0o4711, uid=2**31),
        b"empty": file(),
        b"fifo": Node(Kind.SPECIAL),
        b"first": file(NOISE, link_id=7),
        b"hollow": file(Hole(MIB)),
        b"out": link(b"/etc/" + LONG),
        b"sparse": file(Hole(4 * MIB), b"x" * 4096, Hole(MIB + 100), b"end", Hole(MIB)),
        LONG: folder({b"..\\up\n": file(b"deep"), b"second": file(NOISE, link_id=7)}),
    }
)
SPARSE = bytes(4 * MIB) + b"x" * 4096 + bytes(MIB + 100) + b"end" + bytes(MIB)


async def archive(format, tree, spool=None, at_first=None):
    chunks = []

    async def send(data):
        chunks.append(data)

    def reopen(path):
        return contextlib.nullcontext(Download((at_first or tree).below(path), b""))

    output, pieces = downloads.Output(send), Download(tree, b"top")
    top = pieces.entry
    if format == "tar":
        await downloads.write_tar(top, pieces, output, reopen)
    else:
        await downloads.write_zip(top, pieces, output, spool)
    await output.flush()
    return b"".join(chunks), output.left_out()


async def test_gnu_tar_restores_names_modes_times_links_and_holes(tmp_path):
    data, left_out = await archive("tar", TREE)
    await trio.run_process(["tar", "-xpC", tmp_path, "--no-same-owner"], stdin=data)
    top = tmp_path / "top"
    latin, long = (top / os.fsdecode(name) for name in (b"caf\xe9", LONG))
    assert latin.read_bytes() == b"latin"
    assert (stat.S_IMODE(latin.stat().st_mode), latin.stat().st_mtime) == (0o4711, MODIFIED)
    assert os.fsencode((top / "out").readlink()) == b"/etc/" + LONG
    assert (long / "second").samefile(top / "first")
    assert ((top / "first").read_bytes(), (long / "..\\up\n").read_bytes()) == (NOISE, b"deep")
    assert ((top / "sparse").read_bytes(), (top / "hollow").read_bytes()) == (SPARSE, bytes(MIB))
    assert len(data) < len(NOISE) + 32 * 1024
    assert left_out == ["top/fifo: it is a device, a FIFO or a socket"]


async def test_python_reads_the_tar_as_a_stream():
    data, _ = await archive("tar", TREE)
    with tarfile.open(fileobj=io.BytesIO(data), mode="r|") as members:
        files = {
            os.fsencode(one.name): (one.uid, members.extractfile(one).read())
            for one in members
            if one.isfile()
        }
    assert files[b"top/caf\xe9"] == (2**31, b"latin")
    assert files[b"top/sparse"] == (1000, SPARSE)
    assert files[b"top/" + LONG + b"/..\\up\n"] == (1000, b"deep")


async def test_a_hole_of_a_petabyte_costs_nothing():
    data, _ = await archive("tar", file(b"a" * 512, Hole(2**50)))
    [member] = tarfile.open(fileobj=io.BytesIO(data)).getmembers()  # noqa: SIM115
    assert (member.name, member.size) == ("top", 2**50 + 512)


async def test_holes_beyond_the_limit_are_stored_as_zeros(monkeypatch):
    monkeypatch.setattr(tar_format, "MAX_RANGES", 2)
    data, _ = await archive("tar", file(*[b"a" * 512, Hole(1024)] * 4))
    with tarfile.open(fileobj=io.BytesIO(data)) as members:
        assert members.extractfile("top").read() == (b"a" * 512 + bytes(1024)) * 4


async def test_data_in_a_reported_hole_is_not_dropped_in_silence():
    with pytest.raises(VmConflictError, match="where there was a hole"):
        await archive("tar", file(b"a", Hole(1023), b"b"), at_first=file(b"a", Hole(1024)))


@pytest.mark.parametrize("large_bytes", [zip_format.LARGE_BYTES, 100])
async def test_a_zip_has_portable_names_and_lists_what_it_lacks(tmp_path, monkeypatch, large_bytes):
    monkeypatch.setattr(zip_format, "LARGE_BYTES", large_bytes)
    unreadable = Node(Kind.UNREADABLE, problem="it is damaged")
    data, left_out = await archive("zip", folder({**TREE.children, b"z": unreadable}), tmp_path)
    assert [line.split(":")[0] for line in left_out] == ["top/fifo", "top/out", "top/z"]
    (path := tmp_path / "top.zip").write_bytes(data)
    await trio.run_process(["unzip", "-tq", path], stdout=subprocess.DEVNULL)
    long = "top/" + "l%E4ng " * 49 + "l%E4ng%20"
    with zipfile.ZipFile(path) as members:
        assert {name: members.read(name) for name in members.namelist()} == {
            "top/": b"",
            "top/caf%E9": b"latin",
            "top/empty": b"",
            "top/first": NOISE,
            "top/hollow": bytes(MIB),
            f"{long}/": b"",
            f"{long}/..%5Cup%0A": b"deep",
            f"{long}/second": NOISE,
            "top/sparse": SPARSE,
            "top.left-out.txt": "".join(f"{line}\r\n" for line in left_out).encode(),
        }
        assert members.getinfo("top/caf%E9").external_attr >> 16 == stat.S_IFREG | 0o711


async def test_a_zip_of_too_many_entries_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(downloads, "MAX_DIRECTORY_BYTES", 100)
    with pytest.raises(VmCapacityError, match="too many entries"):
        await archive("zip", TREE, tmp_path)
