"""A cluster has one state, whatever is restored or wiped, and only voters say who votes."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from bench.servers.etcd import EtcdCluster
from novacron.cluster.collections.local_copy import ReplicaFile
from novacron.cluster.state import reset
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.errors import (
    StateUnavailableError,
    VoterRefusedError,
    VoterRequiredError,
)
from novacron.cluster.state.etcd.engine import to_base64
from novacron.cluster.state.messages import (
    ASSIGN_MEMBER_METHOD,
    REPORT_METHOD,
    MemberConfig,
    VoterSet,
    encode_message_body,
    encode_voter_report,
    raise_for_error,
    unpack,
)
from novacron.cluster.state.service import ClusterStateService
from novacron.cluster.state.status import build_cluster_status
from novacron.cluster.state.store import STARTED_OVER_KEY, Revision
from novacron.cluster.state.succession import (
    initial_list,
    load,
    next_list,
    recovered_list,
    save,
    supersedes,
)
from novacron.cluster.state.voters.process import EtcdProcess
from novacron.cluster.state.voters.recovery import recover
from novacron.config.dwcp import AssSettings
from novacron.data_directory import DataDirectory
from tests.clocks import resume, slowed
from tests.cluster.state.nodes import StateNode, state_nodes
from tests.waiting import DEADLINE, until


@pytest.fixture(autouse=True)
def short_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reset, "PROBE_SECONDS", 2.0)


def moved(known: VoterSet, epoch: int) -> VoterSet:
    return next_list(known, Revision(epoch, 5), ("a",), ())


FILE = VoterSet(100, 0, "embedded", ("a",), (), 110, 110, 110)
LIVE = moved(FILE, 120)
OLD_RELEASE = VoterSet(120, 9, "etcd", ("a", "b", "c"))
AGAIN = initial_list(200, "a")


@pytest.mark.parametrize(
    ("winner", "loser"),
    [
        (LIVE, FILE),
        (LIVE, VoterSet(*FILE[:5])),
        (OLD_RELEASE, LIVE),
        # The first node was restored, and has founded or moved a state by itself.
        (LIVE, moved(FILE, 300)),
        (LIVE, AGAIN),
        (LIVE, initial_list(50, "a")),
        (LIVE, moved(AGAIN, AGAIN.origin + 1)),
        (OLD_RELEASE, moved(AGAIN, AGAIN.origin + 1)),
        (FILE, AGAIN),
        # An operator has decided.
        (recovered_list(300, "etcd", "c"), LIVE),
        (moved(recovered_list(300, "embedded", "b"), 310), LIVE),
        (VoterSet(300, 0, "etcd", ("c",)), LIVE),
        (moved(LIVE, 300), LIVE),
        # On two nodes in the same second.
        (recovered_list(300, "embedded", "b"), recovered_list(300, "embedded", "a")),
    ],
)
def test_which_voter_list_counts(winner: VoterSet, loser: VoterSet) -> None:
    assert supersedes(winner, loser)
    assert not supersedes(loser, winner)


@pytest.mark.slow
async def test_a_lost_state_is_replaced_only_by_the_operator(tmp_path: Path) -> None:
    async with (
        state_nodes(tmp_path, 2, voters=1) as (first, second),
        trio.open_nursery() as nursery,
    ):
        await until(second.service.in_cluster.is_set)
        await second.service.store.put("c/things/a", b"1")
        await until(second.service.collections.records)
        with pytest.raises(VoterRefusedError, match="not lost"):
            await reset.start_over(second.service, others_stay_off=True)
        await check_a_non_voter_changes_no_voters(first, second)

        await first.stop()
        shutil.rmtree(first.service.directory.state)
        await first.start(nursery, second)
        with pytest.raises(StateUnavailableError):
            await first.service.store.get("c/things/a", within=0.3)
        assert "--start-over" in first.service.health_problem
        assert "--start-over" in (await build_cluster_status(first.service))["why"]
        with pytest.raises(VoterRefusedError, match="only from a voter"):
            await reset.start_over(second.service, others_stay_off=True)
        with pytest.raises(VoterRefusedError, match="would run twice"):
            await reset.start_over(first.service, others_stay_off=False)
        await reset.start_over(first.service, others_stay_off=True)
        assert await second.service.store.get(STARTED_OVER_KEY) is not None
        assert not first.service.health_problem
        await first.stop()


@pytest.mark.slow
async def test_the_copy_wins_over_a_restored_only_voter(tmp_path: Path) -> None:
    async with state_nodes(tmp_path, 2) as (first, second), trio.open_nursery() as nursery:
        await until(lambda: (k := second.service.voter_list.current) and k.copies)
        state = first.service.directory.state
        await first.service.voter.stop()
        shutil.copytree(state / "etcd" / "data", tmp_path / "older")
        first.restart_voter()
        written = await first.service.store.put("a", b"1", within=DEADLINE)
        await until(lambda: second.service.status_report().revision >= written.number)
        await first.stop()
        shutil.rmtree(state / "etcd" / "data")
        (tmp_path / "older").rename(state / "etcd" / "data")

        await first.start(nursery, second)
        await until(lambda: "cluster recover" in first.service.health_problem)
        with pytest.raises(VoterRefusedError, match="still has"):
            await reset.start_over(first.service, others_stay_off=True)
        await recover(second.service, others_stay_off=True)
        entry = await first.service.store.get("a", within=DEADLINE)
        assert entry is not None
        assert entry.value == b"1"
        await first.stop()


async def check_a_non_voter_changes_no_voters(voter: StateNode, other: StateNode) -> None:
    known = voter.service.voter_list.current
    assert known is not None
    session = await other.trust.session(voter.trust)
    for claimed in (
        known._replace(number=9, nodes=(voter.id, other.id)),
        recovered_list(known.origin + 9, "embedded", other.id),
    ):
        report = encode_voter_report(other.service.status_report()._replace(keepers=claimed))
        await session.request(REPORT_METHOD, report, within=DEADLINE)
        assert voter.service.voter_list.current == known
    with pytest.raises(VoterRequiredError):
        raise_for_error(
            unpack(
                await session.request(
                    ASSIGN_MEMBER_METHOD, encode_message_body({"seating": None}), within=DEADLINE
                )
            )
        )
    with pytest.raises(VoterRequiredError):
        await other.service.store.put("cluster/keepers", b"[]")


@pytest.mark.parametrize("endpoints", [(), ("http://127.0.0.1:1",)], ids=["file", "external"])
async def test_records_of_a_former_cluster_are_set_aside(
    tmp_path: Path, endpoints: tuple[str, ...]
) -> None:
    async with state_nodes(tmp_path, 1) as (node,):
        directory = DataDirectory(tmp_path / "moved")
        save(directory.voter_list, "another cluster", VoterSet(100, 0, "external", ()))
        copy = ReplicaFile(directory.state / "collections.db")
        copy.save({"c/members/former": b"{}"})
        copy.close()
        settings = AssSettings(port=0, endpoints=endpoints)
        # Opened only: it connects to nothing.
        service = ClusterStateService(
            node.id, node.trust.security, node.trust.network, settings, directory, ""
        )
        await service.open()
        await service.close()
        assert not service.collections.records()
        assert not directory.voter_list.exists()


async def test_a_stop_while_the_state_opens_closes_its_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with state_nodes(tmp_path, 1) as (node,):
        directory = DataDirectory(tmp_path / "stopped")
        directory.root.mkdir()
        service = ClusterStateService(
            node.id, node.trust.security, node.trust.network, AssSettings(port=0), directory, ""
        )
        open_file, opened, stop = EmbeddedState.open, [], trio.CancelScope()

        async def open_then_stop(file: EmbeddedState) -> list[str]:
            notices = await open_file(file)
            opened.append(file)
            stop.cancel()
            return notices

        monkeypatch.setattr(EmbeddedState, "open", open_then_stop)
        with stop:
            await service.open()
        assert stop.cancelled_caught
        # SQLite deletes the log when the last connection closes.
        assert not Path(f"{opened[0].path}-wal").exists()


async def test_a_stop_that_times_out_still_closes_the_state_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with state_nodes(tmp_path, 1) as (node,):
        directory = DataDirectory(tmp_path / "stopped")
        directory.root.mkdir()
        service = ClusterStateService(
            node.id, node.trust.security, node.trust.network, AssSettings(port=0), directory, ""
        )
        await service.open()
        log = Path(f"{service.state_file}-wal")
        assert log.exists()
        monkeypatch.setattr(service.voter, "stop", trio.sleep_forever)
        with trio.move_on_after(0):
            await service.close()
        assert not log.exists()


async def test_an_interrupted_start_over_leaves_no_empty_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with state_nodes(tmp_path, 1) as (node,):
        service = node.service
        begin_anew = EmbeddedState.reset

        async def interrupt(*arguments: Any) -> None:
            command.cancel()
            await begin_anew(*arguments)

        async def unseat() -> None:
            # A crash from here on must find the list that names the file.
            assert load(service.directory.voter_list)[1] == service.voter_list.current is not None

        monkeypatch.setattr(EmbeddedState, "reset", interrupt)
        monkeypatch.setattr(service.voter, "remove_member", unseat)
        with trio.CancelScope() as command:
            await reset._reset_embedded_state(service, {})
        assert await service.store.get(STARTED_OVER_KEY) is not None


@pytest.mark.parametrize("has_file", [True, False])
async def test_a_failed_start_over_leaves_no_open_or_new_state_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_file: bool
) -> None:
    async def fail(*_: Any) -> None:
        raise OSError("No space left on device")

    async with state_nodes(tmp_path, 2) as (first, _):
        await until(lambda: first.service.embedded is None)
        if not has_file:
            first.service.state_file.unlink()
        monkeypatch.setattr(EmbeddedState, "reset", fail)
        with pytest.raises(OSError, match="No space"):
            await reset._reset_embedded_state(first.service, {})
        assert first.service.state_file.exists() == has_file
        assert not Path(f"{first.service.state_file}-wal").exists()


async def test_etcd_forgets_the_other_members_at_one_start_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with state_nodes(tmp_path, 1) as (node,), trio.open_nursery() as nursery:
        voter = EtcdProcess(DataDirectory(tmp_path), node.id, node.trust.security, lambda: None)
        await voter.init_member(MemberConfig("", "", False, 1))
        starts: list[bool] = []
        monkeypatch.setattr(
            voter, "_run_process", lambda alone: starts.append(alone) or "it has ended"
        )
        nursery.start_soon(partial(voter.run, alone=True))
        await until(lambda: len(starts) >= 2)
        await voter.stop()
        assert starts[:2] == [True, False]


@pytest.mark.slow
async def test_a_wiped_external_etcd_gets_no_second_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, steered_clock: MockClock
) -> None:
    with EtcdCluster(1) as etcd:
        endpoints = (etcd.members[0].client,)
        async with (
            state_nodes(tmp_path, 1, endpoints=endpoints) as (node,),
            trio.open_nursery() as nursery,
        ):
            await node.service.store.put("c/things/a", b"1")
            await until(node.service.collections.records)
            await until(node.service.directory.voter_list.exists)
            everything = {"key": to_base64("/nc/"), "range_end": to_base64("/nc0")}
            await node.stop()
            await node.service.external[0].member.ask("kv/deleterange", everything)
            await node.service.external[0].member.aclose()
            await node.start(nursery)
            get = node.service.external[0].get

            async def get_and_resume(key: str, *, eventual: bool) -> Any:
                try:
                    return await get(key, eventual=eventual)
                finally:
                    if key == "c/things/a":
                        resume(steered_clock)

            with monkeypatch.context() as patch, slowed(steered_clock):
                # One attempt, for which a busy host has time.
                patch.setattr("novacron.cluster.state.endpoints.MIN_BACKOFF_SECONDS", 0.5)
                patch.setattr(node.service.external[0], "get", get_and_resume)
                with pytest.raises(StateUnavailableError, match="no cluster state"):
                    await node.service.store.get("c/things/a", within=0.5)
            with slowed(steered_clock):
                assert "--start-over" in (await build_cluster_status(node.service))["why"]
            await reset.start_over(node.service, others_stay_off=True)
            assert await node.service.store.get("c/things/a") is not None
            await node.stop()
