"""The scan for zeros, with the real qemu-img and qemu-nbd, and this host's shell as the source's."""

from __future__ import annotations

import contextlib
import json
import os
import random

import pytest
import trio

from novacron.units import KIB, MIB
from novacron.vm.errors import VmUnavailableError
from novacron.vm.live.source_scan import socket_beside, window_at
from novacron.vm.sources import zero_scan
from novacron.vm.sources.shell import Result, private_directory
from novacron.vm.sources.zero_scan import GRAIN_BYTES as GRAIN
from tests.vm.sources.exports import until
from tests.vm.sources.lab import make_disk

SIZE = 5 * MIB + 512
EDGES = (0, GRAIN - 1, 4 * GRAIN, MIB - 1, 2 * MIB, 3 * MIB + 4 * KIB + 1, SIZE - 1)


class LocalShell:
    """*before* may redefine the programs of a script."""

    def __init__(self, folder, before=""):
        self.folder, self.before, self.scripts = folder, before, []
        folder.mkdir()

    async def run(self, script, **limits):
        self.scripts.append(script)
        done = await trio.run_process(
            ["bash", "-c", f"{self.before}\n{script}"],
            env=os.environ | {"TMPDIR": str(self.folder)},
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
        return Result(done.returncode, done.stdout, done.stderr.decode())


@pytest.fixture(autouse=True)
def small_windows(monkeypatch):
    monkeypatch.setattr(zero_scan, "MIN_WINDOW_BYTES", MIB)
    monkeypatch.setattr(zero_scan, "MAX_WINDOW_BYTES", 2 * MIB)


def thick_disk(path, offsets):
    return make_disk(path, SIZE, data={0: bytes(SIZE)} | dict.fromkeys(offsets, b"\1"), boot=False)


@contextlib.asynccontextmanager
async def scanned(shell, export, *served):
    with private_directory() as folder, zero_scan.listening(export) as listener:
        there = f"{folder}/nbd"
        async with trio.open_nursery() as nursery:
            server = ["qemu-nbd", "-rt", "--shared=4", "-k", there, *served]
            nursery.start_soon(trio.run_process, server)
            await until(lambda: os.path.exists(there))
            nursery.start_soon(zero_scan.Scanner(shell, there, SIZE).serve, listener)
            yield
            nursery.cancel_scope.cancel()


async def all_windows(export):
    windows = [await window_at(export, 0)]
    while windows[-1].end < SIZE:
        windows.append(await window_at(export, windows[-1].end))
    return windows


def grains(windows):
    return {at // GRAIN for one in windows for run in one.data for at in range(*run, GRAIN)}


@pytest.mark.parametrize(
    "offsets", [(), EDGES, random.Random(1).sample(range(SIZE), 40), range(7, SIZE, GRAIN)]
)
async def test_exactly_the_grains_with_a_byte_of_data_are_found(tmp_path, offsets):
    shell, export = LocalShell(tmp_path / "tmp"), tmp_path / "s"
    async with scanned(shell, export, "-fraw", thick_disk(tmp_path / "a", offsets)):
        assert shell.scripts == []
        windows = await all_windows(export)
    assert grains(windows) == {offset // GRAIN for offset in offsets}
    assert [one.problem for one in windows] == [""] * len(shell.scripts)
    assert (os.listdir(shell.folder), socket_beside(export).exists()) == ([], False)


async def test_a_backing_file_counts_except_where_zeros_were_written_over_it(tmp_path):
    base, top, export = thick_disk(tmp_path / "base", EDGES), tmp_path / "top", tmp_path / "s"
    await trio.run_process(["qemu-img", "create", "-qfqcow2", "-Fraw", "-b", base, top])
    writes = (f"-cwrite -qP0 {2 * MIB} 1", "-cwrite -qz 256k 64k", f"-cwrite -qP1 {4 * MIB - 1} 2")
    await trio.run_process(["qemu-io", *writes, top])
    async with scanned(LocalShell(tmp_path / "tmp"), export, "-fqcow2", top):
        assert grains(await all_windows(export)) == {0, 15, 48, 63, 64, 80}


@pytest.mark.parametrize(
    ("before", "problem"),
    [
        ("qemu-img() { echo 'Unknown driver' >&2; return 1; }", "Unknown driver"),
        ('qemu-img() { [ $1 = convert ] || command qemu-img "$@"; }', "wrong or incomplete"),
        ('qemu-img() { command qemu-img "$@"; [ $1 != convert ]; }', "status 1"),
    ],
)
async def test_a_window_whose_scan_fails_is_all_data(tmp_path, before, problem):
    export = tmp_path / "s"
    shell = LocalShell(tmp_path / "tmp", before)
    async with scanned(shell, export, "-fraw", thick_disk(tmp_path / "a", EDGES)):
        windows = await all_windows(export)
    assert all(one.data == ((one.start, one.end),) and problem in one.problem for one in windows)
    assert os.listdir(shell.folder) == []


async def test_a_client_that_gave_up_gets_its_window_without_a_second_scan(tmp_path):
    go, export = tmp_path / "go", tmp_path / "s"
    shell = LocalShell(tmp_path / "tmp", f"until [ -e {go} ]; do sleep 0.01; done")
    async with scanned(shell, export, "-fraw", thick_disk(tmp_path / "a", EDGES)):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(window_at, export, 0)
            await until(lambda: shell.scripts)
            nursery.cancel_scope.cancel()
        go.touch()
        assert grains(await all_windows(export)) == {offset // GRAIN for offset in EDGES}
    assert len(set(shell.scripts)) == len(shell.scripts)


async def test_a_link_that_has_ended_differs_from_one_that_does_not_scan(tmp_path):
    assert await window_at(tmp_path / "s", 0) is None
    with zero_scan.listening(tmp_path / "s") as listener:

        async def hang_up():
            (await listener.accept())[0].close()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(hang_up)
            with pytest.raises(VmUnavailableError, match="ended during a scan"):
                await window_at(tmp_path / "s", 0)


HOLE, DATA = {"zero": True, "data": False}, {"zero": False, "data": True}
SAMPLE = [DATA, HOLE, DATA]


def printed(kinds):
    extents = [{"start": n * GRAIN, "length": GRAIN} | kind for n, kind in enumerate(kinds)]
    return json.dumps(extents).encode()


@pytest.mark.parametrize(
    ("output", "data"),
    [
        (printed([*SAMPLE, HOLE, DATA]), ((MIB + GRAIN, MIB + 2 * GRAIN),)),
        (printed([*SAMPLE, HOLE | {"present": False}, HOLE]), ((MIB, MIB + GRAIN),)),
        (printed([*SAMPLE, HOLE | {"data": True}, HOLE]), ((MIB, MIB + GRAIN),)),
        (printed([*SAMPLE, HOLE]), None),
        (printed([*SAMPLE, HOLE, HOLE, HOLE]), None),
        (printed([*SAMPLE, HOLE | {"start": 0}, HOLE]), None),
        (printed([HOLE, HOLE, DATA, HOLE, HOLE]), None),
        (printed([*SAMPLE, HOLE, HOLE])[:-1], None),
        (b"[1]", None),
        (b"", None),
    ],
)
def test_holes_count_only_in_a_complete_map_that_has_the_sample_right(output, data):
    assert zero_scan.read_map(output, MIB, MIB + 2 * GRAIN) == data
