"""Pausing, limiting, cancelling, deadlines: by the sender's operator and by the receiver's."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from novacron.config.schema import DwcpSettings
from novacron.data_directory import DataDirectory
from novacron.dwcp.amst.transfers.transfer import Transfer
from novacron.dwcp.errors import DeadlineError, TransferCancelledError
from novacron.dwcp.pba.service import BandwidthService
from tests.clocks import slowed
from tests.dwcp.amst.pair import CHUNK, Pair, digest, pair, random_file, view_of
from tests.network.authority import Certificates
from tests.waiting import until

MakeCertificates = Callable[[int], Certificates]
BY = pytest.mark.parametrize("by", ["sender", "receiver"])


def steered(nodes: Pair, transfer: Transfer, by: str) -> Transfer:
    return transfer if by == "sender" else nodes.received()


@BY
async def test_a_paused_transfer_moves_nothing_until_it_is_resumed(
    tmp_path: Path, certificates: MakeCertificates, by: str
) -> None:
    source = random_file(tmp_path / "f", 60 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.005
        transfer = await nodes.send(source)
        await nodes.wait_moved(transfer, 10 * CHUNK)
        await steered(nodes, transfer, by).control("pause")
        await nodes.wait_state(transfer, "paused")
        await nodes.wait_state(nodes.received(), "paused")
        assert await nodes.wait_still(transfer) < 60 * CHUNK
        await steered(nodes, transfer, by).control("resume")
        await transfer.wait()
        assert digest(nodes.b.files / "f") == digest(source)
        assert view_of(transfer).bytes_moved == 60 * CHUNK


async def test_a_paused_transfer_is_still_paused_after_a_restart_and_a_lost_link(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    source = random_file(tmp_path / "f", 60 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.005
        transfer = await nodes.send(source)
        await nodes.wait_moved(transfer, 10 * CHUNK)
        await transfer.control("pause")
        nodes.wires.lose()
        await nodes.a.die()
        await nodes.revive(nodes.a)
        (again,) = list(nodes.a.transfers.registry)
        await nodes.wait_state(again, "paused")
        made = nodes.wires.made
        await trio.sleep(0.1)
        assert nodes.wires.made == made
        await again.control("resume")
        await again.wait()
        assert digest(nodes.b.files / "f") == digest(source)


@BY
async def test_a_cancelled_transfer_leaves_nothing_behind(
    tmp_path: Path, certificates: MakeCertificates, by: str
) -> None:
    root = tmp_path / "vm"
    for number in range(5):
        random_file(root / f"{number}", 60 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.005
        transfer = await nodes.send(root)
        await nodes.wait_moved(transfer, 20 * CHUNK)
        received = nodes.received()
        assert nodes.b.parts()
        stored_when_reported, end = [], transfer.end

        def recording_end(*outcome):
            stored_when_reported.extend(record.state for record in transfer.store.load())
            end(*outcome)

        transfer.end = recording_end
        await steered(nodes, transfer, by).control("cancel")
        with pytest.raises(TransferCancelledError):
            await transfer.wait()
        assert stored_when_reported == ["cancelled"]
        with pytest.raises(TransferCancelledError):
            await received.wait()
        assert view_of(transfer).state == view_of(received).state == "cancelled"
        assert nodes.b.parts() == nodes.b.journals() == []
        assert [path for path in nodes.b.files.rglob("*") if path.is_file()] == []


async def test_a_transfer_is_cancelled_at_the_receiver_while_the_sender_is_away(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    source = random_file(tmp_path / "f", 60 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.005
        transfer = await nodes.send(source)
        await nodes.wait_moved(transfer, 10 * CHUNK)
        await nodes.a.die()
        received = nodes.received()
        await nodes.wait_state(received, "waiting")
        await received.control("cancel")
        assert nodes.b.parts() == []
        # Also where the receiver was restarted in between, the sender is not let in again.
        await nodes.b.die()
        await nodes.revive(nodes.b)
        await nodes.revive(nodes.a)
        (again,) = list(nodes.a.transfers.registry)
        with pytest.raises(TransferCancelledError, match="at the receiver"):
            await again.wait()
        assert nodes.b.parts() == []
        assert not (nodes.b.files / "f").exists()


async def test_a_failed_transfer_is_cancelled_to_remove_what_is_partial(
    tmp_path: Path, certificates: MakeCertificates, steered_clock: MockClock
) -> None:
    source = random_file(tmp_path / "f", 60 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.01
        with slowed(steered_clock):
            transfer = await nodes.send(source, deadline_seconds=2.0)
            await nodes.wait_moved(transfer, CHUNK)
            nodes.wires.faults.chunk_delay = 0.1
        with pytest.raises(DeadlineError):
            await transfer.wait()
        await nodes.wait_state(nodes.received(), "failed")
        assert nodes.b.parts()
        await transfer.control("cancel")
        assert nodes.b.parts() == nodes.b.journals() == []


async def test_a_deadline_ends_a_transfer_and_what_came_is_kept(
    tmp_path: Path, certificates: MakeCertificates, steered_clock: MockClock
) -> None:
    source = random_file(tmp_path / "f", 60 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        nodes.wires.faults.chunk_delay = 0.01
        with slowed(steered_clock):
            transfer = await nodes.send(source, deadline_seconds=2.0)
            await nodes.wait_moved(transfer, CHUNK)
            nodes.wires.faults.chunk_delay = 0.1
        with pytest.raises(DeadlineError, match="deadline"):
            await transfer.wait()
        moved = view_of(transfer).bytes_moved
        assert 0 < moved < 60 * CHUNK
        assert view_of(transfer).state == "failed"
        await nodes.wait_state(nodes.received(), "failed")
        assert "deadline" in view_of(nodes.received()).why
        nodes.wires.faults.chunk_delay = 0.0
        again = await nodes.send(source)
        assert again.id == transfer.id
        await again.wait()
        assert view_of(again).bytes_moved <= 60 * CHUNK - moved + CHUNK
        assert digest(nodes.b.files / "f") == digest(source)


@BY
async def test_a_limit_holds_the_transfer_back_and_is_lifted(
    tmp_path: Path, certificates: MakeCertificates, by: str
) -> None:
    source = random_file(tmp_path / "f", 100 * CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        transfer = await nodes.send(source, limit_bps=CHUNK)  # a chunk a second
        await nodes.wait_moved(transfer, CHUNK)
        assert view_of(transfer).limit_bps == CHUNK
        await trio.sleep(0.2)
        assert transfer.counters.progress().moved_bytes < 50 * CHUNK
        await steered(nodes, transfer, by).control("limit", 0)
        await until(lambda: transfer.options.limit_bps == 0)
        await transfer.wait()
        assert digest(nodes.b.files / "f") == digest(source)


async def test_a_limit_holds_for_small_files_together(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    root = tmp_path / "many"
    for number in range(50):
        random_file(root / f"{number}", 2000)
    async with pair(tmp_path, certificates) as nodes:
        transfer = await nodes.send(root, limit_bps=1000)
        await nodes.wait_moved(transfer, 2000)
        await trio.sleep(0.3)
        # A file takes two seconds; without a limit all would have been there.
        assert transfer.counters.progress().moved_bytes <= 20_000
        await transfer.control("cancel")


async def test_a_cancelled_transfer_that_never_reached_the_receiver_just_ends(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    source = random_file(tmp_path / "f", CHUNK)
    async with pair(tmp_path, certificates) as nodes:
        await nodes.b.die()
        transfer = await nodes.send(source)
        await until(lambda: "does not accept transfers" in view_of(transfer).why)
        await transfer.control("cancel")
        assert view_of(transfer).state == "cancelled"
        await nodes.revive(nodes.b)


async def test_a_floor_holds_others_back_and_leaves_their_own_limit_alone(
    tmp_path: Path, certificates: MakeCertificates
) -> None:
    async with pair(tmp_path, certificates) as nodes, trio.open_nursery() as nursery:
        nodes.wires.faults.chunk_delay = 0.2
        link = nodes.wires.link_of(nodes.a.id)
        pba = BandwidthService(
            DataDirectory(tmp_path),
            DwcpSettings,
            lambda: [link],
            lambda: list(nodes.a.transfers.registry),
        )
        nursery.start_soon(pba.run)
        other = await nodes.send(random_file(tmp_path / "f", 200 * CHUNK), limit_bps=10**8)
        floored = await nodes.send(random_file(tmp_path / "g", 200 * CHUNK), floor_bps=10**8)
        await until(lambda: other.throttle.allowed_bps < 10**8)
        assert (view_of(other).limit_bps, floored.throttle.allowed_bps) == (10**8, 0)
        await floored.control("cancel")
        await until(lambda: other.throttle.allowed_bps == 10**8)
        nursery.cancel_scope.cancel()
