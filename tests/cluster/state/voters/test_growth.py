"""Three nodes and their state, from one node's file to three voters and back to one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import trio

from novacron.cluster.state.errors import (
    StateError,
    StateUnavailableError,
    StateUnknownError,
    VoterRefusedError,
)
from novacron.cluster.state.store import Revision
from novacron.cluster.state.voters.recovery import recover
from tests.cluster.state.nodes import StateNode, state_nodes
from tests.waiting import DEADLINE, until


def serves(node: StateNode) -> bool:
    return node.service.status_report().state == "serves"


async def own_revision(node: StateNode) -> int:
    try:
        return (await node.service.voter.member.get_etcd_status()).revision
    except StateError:
        return 0


async def value_of(node: StateNode, key: str) -> bytes:
    entry = await node.service.store.get(key)
    assert entry is not None
    return entry.value


@pytest.mark.slow
async def test_the_life_of_a_cluster(tmp_path: Path) -> None:
    """One test: three voters take their time to come about."""
    async with state_nodes(tmp_path, 3) as nodes:
        await grow(nodes)
        for node in nodes:
            await node.stop()
        async with trio.open_nursery() as nursery:
            for node in nodes:
                await node.start(nursery, *(other for other in nodes[:1] if other is not node))
            assert await value_of(nodes[2], "a") == b"1"
            await restore_first(nodes, nursery)
            await forget(nodes[1])
            await roll_back(nodes, tmp_path / "older")
            token = await nodes[0].service.store.put("a", b"2")
            await lose(nodes, token)
            for node in reversed(nodes):
                await node.stop()
            nursery.cancel_scope.cancel()


async def grow(nodes: list[StateNode]) -> None:
    """The state moves as nodes come, and all of them use it meanwhile."""
    first = nodes[0].service
    try:
        await first.store.put("a", b"1")
    except StateUnknownError:
        # The state moved into etcd while a slow answer was on its way. It does so only once.
        await first.store.put("a", b"1")
    await until(lambda: (k := first.voter_list.current) and len(k.nodes) == 3)
    await until(lambda: all(map(serves, nodes)))
    for node in nodes:
        assert await value_of(node, "a") == b"1"
        await node.service.store.put(f"node/{node.id}", b"here")
    listing = await nodes[2].service.store.list("node/")
    assert [entry.key for entry in listing.entries] == [f"node/{node.id}" for node in nodes]


async def restore_first(nodes: list[StateNode], nursery: trio.Nursery) -> None:
    """The CA node comes back from a backup of its time alone. With a new node that knows nothing either it
    founds a second state, of a later epoch, which gives way to the real one."""
    first, second, third = nodes
    before = second.service.voter_list.current
    assert before is not None
    await first.stop()
    directory = first.service.directory
    shutil.rmtree(directory.state)
    directory.voter_list.unlink()
    for path in directory.root.glob("**/members.json"):
        path.unlink()
    await first.start(nursery)
    assert await first.service.store.get("a") is None
    assert not first.service.in_cluster.is_set()
    (root := directory.root.with_name("n4")).mkdir()
    new = StateNode(4, root)
    await new.trust.join(first.trust)
    await new.start(nursery, first)
    await until(lambda: (k := first.service.voter_list.current) and k.engine == "etcd")
    for node in (second, third):
        await first.trust.network.reach(node.trust.address)
    await until(lambda: (k := new.service.voter_list.current) and k.epoch == before.epoch)
    assert await value_of(new, "a") == b"1"
    await new.stop()
    assert await value_of(first, "a") == b"1"
    await until(lambda: all(map(serves, nodes)) and first.service._local_state_engine() is not None)
    for node in nodes:
        keepers = node.service.voter_list.current
        assert keepers is not None
        assert (keepers.epoch, keepers.engine) == (before.epoch, "etcd")


async def forget(node: StateNode) -> None:
    """A voter has a new disk: it is taken out, and comes back with a copy."""
    await node.service.voter.stop()
    shutil.rmtree(node.service.voter.directory / "data")
    node.restart_voter()
    await until(lambda: not node.service.voter.has_lost_data and serves(node))
    assert await value_of(node, "a") == b"1"


async def roll_back(nodes: list[StateNode], older: Path) -> None:
    """A voter's data is from a backup, and lacks what it has confirmed to the leader: it gets a new copy."""
    await until(
        lambda: all((k := n.service.voter_list.current) and len(k.nodes) == 3 for n in nodes)
    )
    leader = await until(lambda: next((n for n in nodes if n.service.reconciler.is_leader), None))
    node = next(node for node in nodes if node is not leader)
    voter = node.service.voter
    await voter.stop()
    shutil.copytree(voter.directory / "data", older)
    node.restart_voter()
    written = await leader.service.store.put("b", b"confirmed")
    await until(lambda: node.service.status_report().revision >= written.number)
    await voter.stop()
    shutil.rmtree(voter.directory / "data")
    older.rename(voter.directory / "data")
    node.restart_voter()
    # Usually etcd crashes until it is replaced. It catches up instead if the leader has changed, or
    # if entries reach it before the first heartbeat. So ask its own copy.
    with trio.fail_after(DEADLINE):
        while await own_revision(node) < written.number:
            await trio.sleep(0.1)
    await until(lambda: serves(node))
    assert await value_of(node, "b") == b"confirmed"


async def lose(nodes: list[StateNode], token: Revision) -> None:
    """Two are lost, and the last goes on where a person says so."""
    first, second, third = nodes
    await until(lambda: (k := third.service.voter_list.current) and len(k.nodes) == 3)
    with pytest.raises(VoterRefusedError, match="still running"):
        await recover(third.service, others_stay_off=True)
    await first.stop()
    await second.stop()
    with pytest.raises(StateUnavailableError):
        await third.service.store.get("a", within=1.5)
    with pytest.raises(VoterRefusedError, match="split in two"):
        await recover(third.service, others_stay_off=False)
    await recover(third.service, others_stay_off=True)
    assert await value_of(third, "a") == b"2"
    assert await third.service.store.put("a", b"3") > token
