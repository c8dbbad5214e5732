"""What nobody foresaw ends the file or the transfer that it concerns, and nothing else."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from novacron.dwcp.amst.transfers.outgoing_file import OutgoingFile
from novacron.dwcp.amst.transfers.reception import ReceiveAttempt
from novacron.dwcp.amst.transfers.sources import SourceFiles
from novacron.dwcp.errors import DwcpError, ObjectRefusedError
from tests.dwcp.amst.pair import CHUNK, digest, pair, random_file, view_of
from tests.network.authority import Certificates

MakeCertificates = Callable[[int], Certificates]


@pytest.mark.parametrize("year", [1601, 2300])
async def test_a_file_of_a_time_that_no_message_holds_arrives(
    tmp_path: Path, certificates: MakeCertificates, year: int
) -> None:
    source = random_file(tmp_path / "tree" / "f", CHUNK)
    seconds = (year - 1970) * 31_556_952
    os.utime(source, (seconds, seconds))
    if int(source.stat().st_mtime) != seconds:
        pytest.skip("the file system has no such times")
    async with pair(tmp_path, certificates) as nodes:
        await (await nodes.send(source.parent)).wait()
        arrived = nodes.b.files / "tree" / "f"
        assert digest(arrived) == digest(source)
        assert arrived.stat().st_mtime_ns == (-(1 << 63) if year < 1970 else (1 << 63) - 1)
        os.utime(arrived, (seconds, seconds))
        random_file(source, CHUNK)
        await (await nodes.send(source.parent, to="./", overwrite=True)).wait()
        assert digest(arrived) == digest(source)


async def test_a_file_that_says_it_is_larger_than_any_disk_fails_alone(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    huge, fine = random_file(tmp_path / "vm" / "huge", 1), random_file(tmp_path / "vm" / "z", CHUNK)
    try:
        os.truncate(huge, 5 << 40)
    except OSError:
        pytest.skip("the file system has no such files")
    async with pair(tmp_path, certificates) as nodes:
        transfer = await nodes.send(huge.parent)
        with pytest.raises(ObjectRefusedError, match="1 of 3 files"):
            await transfer.wait()
        (error,) = view_of(transfer).errors
        assert (error.path, "the limit is" in error.why) == ("vm/huge", True)
        assert digest(nodes.b.files / "vm" / "z") == digest(fine)


async def test_a_file_that_fails_in_a_way_nobody_foresaw_fails_alone(
    tmp_path: Path, certificates: MakeCertificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    odd, fine = random_file(tmp_path / "vm" / "odd", 9), random_file(tmp_path / "vm" / "z", CHUNK)
    real = OutgoingFile._find_existing_data

    async def find_held(self: Any, each: Any, *args: Any) -> Any:
        if self._entry.path == "vm/odd":
            raise OverflowError("too odd")
        return await real(self, each, *args)

    monkeypatch.setattr(OutgoingFile, "_find_existing_data", find_held)
    async with pair(tmp_path, certificates) as nodes:
        transfer = await nodes.send(odd.parent)
        with pytest.raises(ObjectRefusedError, match="1 of 3 files"):
            await transfer.wait()
        (error,) = view_of(transfer).errors
        assert error.path == "vm/odd"
        assert "OverflowError: too odd" in error.why
        assert digest(nodes.b.files / "vm" / "z") == digest(fine)


@pytest.mark.parametrize("side", ["sender", "receiver"])
async def test_a_transfer_that_fails_in_a_way_nobody_foresaw_fails_alone(
    tmp_path: Path, certificates: MakeCertificates, monkeypatch: pytest.MonkeyPatch, side: str
) -> None:
    source = random_file(tmp_path / "f", CHUNK)

    def fail(*args: object) -> Any:
        raise OverflowError("too odd")

    async with pair(tmp_path, certificates) as nodes:
        with monkeypatch.context() as patched:
            if side == "sender":
                patched.setattr(SourceFiles, "entries", fail)
            else:
                patched.setattr(ReceiveAttempt, "_accept_offered_files", fail)
            with pytest.raises(DwcpError, match="unexpectedly") as caught:
                await (await nodes.send(source)).wait()
            assert "OverflowError: too odd" in caught.value.why
        await (await nodes.send(source)).wait()
        assert digest(nodes.b.files / "f") == digest(source)


async def test_a_stored_transfer_that_makes_no_sense_fails_alone(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    source = random_file(tmp_path / "f", 20 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.01
        transfer = await nodes.send(source)
        await nodes.wait_moved(transfer, CHUNK)
        await nodes.a.die()
        kept = nodes.a.data / "dwcp" / "outgoing" / f"{transfer.id.hex()}.json"
        odd = json.loads(kept.read_text()) | {"id": "ab" * 16, "paths": [], "path": "odd"}
        kept.with_name(f"{odd['id']}.json").write_text(json.dumps(odd))
        nodes.wires.faults.chunk_delay = 0.0
        await nodes.revive(nodes.a)
        await nodes.a.transfers.registry.find(transfer.id.hex()).wait()
        assert digest(nodes.b.files / "f") == digest(source)
        with pytest.raises(DwcpError, match="unexpectedly"):
            await nodes.a.transfers.registry.find(odd["id"]).wait()
