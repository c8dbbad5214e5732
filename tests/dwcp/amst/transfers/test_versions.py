"""Which file a transfer goes on with, which it sends anew, and which is not its own to replace."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from novacron.dwcp.errors import DeadlineError, DwcpError, ObjectRefusedError
from tests.dwcp.amst.pair import CHUNK, digest, pair, random_file, view_of
from tests.network.authority import Certificates

MakeCertificates = Callable[[int], Certificates]


async def test_what_leaves_the_content_as_it_is_interrupts_nothing(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    source = random_file(tmp_path / "f", 60 * CHUNK)
    content = digest(source)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.01
        transfer = await nodes.send(source)
        await nodes.wait_moved(transfer, 20 * CHUNK)
        # While it is read: a backup that links it, and puts the time back at which it was read.
        os.link(source, tmp_path / "backup")
        os.utime(source, ns=(0, source.stat().st_mtime_ns))
        await nodes.wait_moved(transfer, 30 * CHUNK)
        await nodes.pause(transfer)
        nodes.wires.lose()
        # Between two attempts: another inode with another mode, as after a restore.
        (tmp_path / "copy").write_bytes(source.read_bytes())
        os.utime(tmp_path / "copy", ns=(0, source.stat().st_mtime_ns))
        (tmp_path / "copy").chmod(0o600)
        (tmp_path / "copy").rename(source)
        nodes.wires.faults.chunk_delay = 0.0
        await transfer.control("resume")
        await transfer.wait()
        assert digest(nodes.b.files / "f") == content
        assert view_of(transfer).bytes_moved < 70 * CHUNK


@pytest.mark.parametrize("receiver_hears_of_it", [True, False])
async def test_a_new_version_is_sent_after_the_last_one_failed(
    tmp_path: Path, certificates: MakeCertificates, receiver_hears_of_it: bool
) -> None:
    source = random_file(tmp_path / "f", 60 * CHUNK)
    async with pair(tmp_path, certificates, retry_for=0.001) as nodes:
        nodes.wires.faults.chunk_delay = 0.01
        failed = await nodes.send(source, deadline_seconds=0.4 if receiver_hears_of_it else 0.0)
        if not receiver_hears_of_it:
            await nodes.wait_moved(failed, 5 * CHUNK)
            await nodes.b.die()
        with pytest.raises(DwcpError):
            await failed.wait()
        if not receiver_hears_of_it:
            await nodes.revive(nodes.b)
        random_file(source, 50 * CHUNK)
        nodes.wires.faults.chunk_delay = 0.0
        again = await nodes.send(source)
        assert again.id == failed.id
        await again.wait()
        assert digest(nodes.b.files / "f") == digest(source)
        assert nodes.b.parts() == nodes.b.journals() == []


async def test_what_was_changed_at_the_receiver_is_not_overwritten_by_the_next_request(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    root = tmp_path / "vm"
    random_file(root / "a", CHUNK)
    random_file(root / "b", 60 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        arrived = nodes.b.files / "vm" / "a"
        seconds = 0.4
        # On a busy machine the deadline may pass before even the small file is there.
        while not arrived.exists():
            nodes.wires.faults.chunk_delay = seconds / 10
            with pytest.raises(DeadlineError):
                await (await nodes.send(root, to="./", deadline_seconds=seconds)).wait()
            seconds *= 2
        arrived.write_bytes(b"a machine runs on it now")
        nodes.wires.faults.chunk_delay = 0.0
        with pytest.raises(ObjectRefusedError, match="1 of 3 files") as caught:
            await (await nodes.send(root, to="./")).wait()
        assert str(arrived) in caught.value.why
        assert "already exists" in caught.value.why
        assert arrived.read_bytes() == b"a machine runs on it now"
        assert digest(nodes.b.files / "vm" / "b") == digest(root / "b")
