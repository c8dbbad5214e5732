"""The loads of `cluster test --speed` do the work that they report, and only that."""

import hashlib
import random
import socket
import subprocess

import pytest
import trio

from novacron.orchestration.checks.selftest import load_program, loads
from novacron.orchestration.checks.selftest.load_program import PROGRAM, LoadError
from novacron.units import MIB


async def test_the_node_and_its_program_have_one_version():
    assert await load_program.run(["version"]) == str(loads.VERSION)


@pytest.mark.parametrize("code", ["portable", "fastest"])
def test_the_hash_is_sha_256(code):
    for length in (0, 55, 56, 64, 100_001):
        data = random.Random(length).randbytes(length)
        printed = subprocess.check_output([PROGRAM, "digest", code], input=data)
        assert printed.decode().strip() == hashlib.sha256(data).hexdigest()


@pytest.mark.parametrize("load", ["random-write", "sequential-write"])
async def test_writes_stay_within_their_area_and_reads_change_nothing(load, tmp_path):
    (disk := tmp_path / "disk").write_bytes(bytes(5 * MIB))
    await load_program.run(["fill", str(disk), "4"])
    filled = disk.read_bytes()
    assert len({filled[at : at + 4096] for at in range(0, 4 * MIB, 4096)}) == 1024
    assert await load_program.rate([load.replace("write", "read"), "10", str(disk), "4"]) > 0
    assert disk.read_bytes() == filled
    assert await load_program.rate([load, "10", str(disk), "4"]) > 0
    assert disk.read_bytes() != filled
    assert disk.read_bytes()[4 * MIB :] == bytes(MIB)


async def test_a_load_that_cannot_do_its_work_gives_no_rate(tmp_path, monkeypatch):
    with pytest.raises(LoadError, match="No such file"):
        await load_program.run(["fill", str(tmp_path / "absent"), "1"])
    (tmp_path / "short").touch()
    with pytest.raises(LoadError, match="smaller than the area"):
        await load_program.rate(["sequential-read", "10", str(tmp_path / "short"), "1"])
    with pytest.raises(LoadError, match="no number"):
        await load_program.rate(["cpu", "-1"])
    monkeypatch.setattr(load_program, "PROGRAM", tmp_path / "absent")
    with pytest.raises(LoadError, match="cannot measure the host"):
        await load_program.rate(["cpu", "1"])


async def test_only_what_a_sink_confirms_counts_and_the_sink_ends_with_its_block():
    async with load_program.sink("127.0.0.1") as port:
        assert await load_program.rate(["send", "10", "127.0.0.1", str(port), "0"]) > 0
    with pytest.raises(LoadError, match="cannot connect"):
        await load_program.rate(["send", "10", "127.0.0.1", str(port), "0"])

    def swallow():
        with server.accept()[0] as connection:
            while connection.recv(MIB):
                pass

    with socket.create_server(("127.0.0.1", 0)) as server:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, swallow)
            with pytest.raises(LoadError, match="has confirmed 0 of"):
                await load_program.rate(
                    ["send", "10", "127.0.0.1", str(server.getsockname()[1]), "0"]
                )
