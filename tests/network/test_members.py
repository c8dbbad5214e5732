"""Nodes that know each other without having met."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from novacron.component import HealthDepth, HealthState
from novacron.network.errors import NodeIdInUseError, PeerAmbiguousError, PeerIsSelfError
from tests.network.authority import Authority, node_id
from tests.network.conftest import MakeNode, Node
from tests.waiting import DEADLINE, until


def names(node: Node) -> list[str]:
    return [row["name"] for row in node.network.nodes()]


async def wait_known(node: Node, *expected: str) -> None:
    await until(lambda: sorted(names(node)) == list(expected))


async def test_two_nodes_that_know_only_a_third_reach_each_other_by_name(
    make_node: MakeNode,
) -> None:
    """As in the cluster that the guide builds: all listen on every address, and say none."""
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1, listen_address="0.0.0.0").start(nursery)
            seed = f"127.0.0.1:{first.host_port[1]}"
            second = await make_node(2, listen_address="0.0.0.0", seeds=(seed,)).start(nursery)
            third = await make_node(3, listen_address="0.0.0.0", seeds=(seed,)).start(nursery)
            for node in (first, second, third):
                await wait_known(node, "node-1", "node-2", "node-3")
                assert node.network.nodes()[0]["state"] == "this node"
            assert second.network.session(third.id) is None
            session = await second.network.reach("Node-3")
            assert session.node_id == third.id
            with pytest.raises(PeerIsSelfError):
                await second.network.reach("node-2")
            nursery.cancel_scope.cancel()


async def test_a_node_that_is_removed_is_forgotten_by_all_until_it_is_started_again(
    make_node: MakeNode,
) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            second = await make_node(2, seeds=(first.address,)).start(nursery)
            third = await make_node(3, seeds=(first.address,)).start(nursery)
            for node in (first, second):
                await wait_known(node, "node-1", "node-2", "node-3")
            assert await second.network.find_witnesses(third.id) == [first.id]
            assert not await first.network.remove_member(third.id)
            assert "node-3" in names(first), "it is there"
            await third.network.drain()
            await third.network.shutdown()
            await until(lambda: first.network.session(third.id) is None)
            assert await first.network.remove_member(third.id)
            await wait_known(first, "node-1", "node-2")
            await wait_known(second, "node-1", "node-2")
            # What somebody says who has not heard of it brings nobody back.
            members = second.network._members
            assert members is not None
            members._merge(members._removed[third.id])
            assert names(second) == ["node-2", "node-1"]
            again = (await make_node(3, seeds=(first.address,)).start(nursery)).network._members
            assert again is not None
            again.own = again.own._replace(since=again.own.since + 1)
            await wait_known(second, "node-1", "node-2", "node-3")
            nursery.cancel_scope.cancel()


async def stop(*nodes: Node) -> None:
    for node in nodes:
        await node.network.drain()
        await node.network.shutdown()


def lose_power(node: Node) -> None:
    """Its sessions stay open, and nothing comes on them any more."""

    async def send_nothing(data: bytes) -> None:
        await trio.lowlevel.checkpoint()

    assert node.network._accept_loop is not None
    node.network._accept_loop.stop()
    node.network._dialling.cancel()
    for session in node.network.sessions():
        session.stream.send_all = send_nothing  # type: ignore[method-assign]


async def test_members_find_each_other_after_a_restart_without_their_seed(
    make_node: MakeNode, tmp_path: Path, reserved_port: int
) -> None:
    """The third has a new address too, and a clock that was set back."""
    roots = {number: tmp_path / str(number) for number in (2, 3)}
    for root in roots.values():
        root.mkdir()
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            seeds = (first.address,)
            second = make_node(2, data=roots[2], seeds=seeds, port=reserved_port)
            await second.start(nursery)
            third = await make_node(3, data=roots[3], seeds=seeds).start(nursery)
            third.network.members.bump_incarnation(1 << 40)
            await wait_known(third, "node-1", "node-2", "node-3")
            await third.network.reach("node-2")
            await until(lambda: len(second.network.members.all()) == 2)
            await third.network.members.push()
            await stop(first, second, third)
            nursery.cancel_scope.cancel()
        async with trio.open_nursery() as nursery:
            second = make_node(2, data=roots[2], seeds=seeds, port=reserved_port)
            await second.start(nursery)
            await second.network.wait_for_member()
            assert [(row["name"], row["state"]) for row in second.network.nodes()[1:]] == [
                ("node-1", "no session"),
                ("node-3", "no session"),
            ]
            third = make_node(3, data=roots[3], seeds=seeds, listen_address="127.0.0.3")
            await third.start(nursery)
            assert third.network.members.own.since > (1 << 40) + 1
            await third.network.reach("node-2")
            await until(lambda: second.network.members.address_of(third.id) == third.address)
            await until(lambda: second.seed["error"])
            health = await second.network.health_check(HealthDepth.DEEP)
            assert health.state is HealthState.HEALTHY
            nursery.cancel_scope.cancel()


async def test_members_of_another_cluster_or_in_a_damaged_file_are_ignored(
    make_node: MakeNode, tmp_path: Path, authority: Authority, other_authority: Authority
) -> None:
    row = {"node_id": node_id(2), "name": "node-2", "address": "", "since": 1, "seen_seconds": 0}
    good = {"cluster": str(authority.path), "saved_at": 0, "since": 1, "members": [row]}
    for content, known in (
        (json.dumps(good), True),
        (json.dumps(good | {"cluster": str(other_authority.path)}), False),
        (json.dumps(good | {"members": [row | {"since": -1}]}), False),
        (json.dumps(good)[:-9], False),
        ("[]", False),
    ):
        (tmp_path / "members.json").write_text(content)
        async with trio.open_nursery() as nursery:
            node = await make_node(1, data=tmp_path).start(nursery)
            assert node.network.has_members is known, content
            await stop(node)
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("probe_first", [True, False])
async def test_a_removal_outlasts_dead_sessions_and_a_restart(
    make_node: MakeNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, probe_first: bool
) -> None:
    """Without *probe_first*, the second learns of the removal as from a node of an earlier release."""
    monkeypatch.setattr("novacron.network.probes.PING_TIMEOUT_SECONDS", 0.05)
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1, data=tmp_path).start(nursery)
            second = await make_node(2, seeds=(first.address,)).start(nursery)
            dead = await make_node(3, seeds=(first.address, second.address)).start(nursery)
            for node in (first, second):
                await node.wait_session(dead)
                await wait_known(node, "node-1", "node-2", "node-3")
            await dead.wait_sessions(2)
            lose_power(dead)
            if probe_first:
                assert await first.network.find_witnesses(dead.id) == []
            else:
                (await first.wait_session(dead)).abort()
            assert await first.network.remove_member(dead.id)
            await wait_known(second, "node-1", "node-2")
            assert second.network.members.name_of(dead.id) == "node-3"
            assert second.network.members.removed_by_operator == {dead.id}
            nursery.cancel_scope.cancel()
        async with trio.open_nursery() as nursery:
            await stop(first, second)
            first = await make_node(1, data=tmp_path).start(nursery)
            assert names(first) == ["node-1", "node-2"]
            assert first.network.members.removed_by_operator == {dead.id}
            await stop(first)
            nursery.cancel_scope.cancel()


async def test_a_reinstalled_host_replaces_its_former_identity_but_not_a_namesake(
    make_node: MakeNode, reserved_port: int
) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            old, namesake, new = (
                make_node(number, seeds=(first.address,), port=port)
                for number, port in ((2, reserved_port), (3, 0), (4, reserved_port))
            )
            for node in (old, namesake, new):
                node.network._identity.node_name = "debian"
            await old.start(nursery)
            await namesake.start(nursery)
            await wait_known(first, "debian", "debian", "node-1")
            await stop(old, namesake)
            await new.start(nursery)
            for node in (first, new):
                await until(lambda node=node: old.id in node.network.members.removed)
                ids = {row["node_id"] for row in node.network.nodes()}
                assert ids == {first.id, namesake.id, new.id}
                assert not node.network.members.removed_by_operator, "its host may still run VMs"
            nursery.cancel_scope.cancel()


async def test_a_name_that_two_nodes_have_is_nobody_s(make_node: MakeNode) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            second = make_node(2, seeds=(first.address,))
            second.network._identity.node_name = "node-1"
            await second.start(nursery)
            await until(lambda: names(first) == ["node-1", "node-1"])
            with pytest.raises(PeerAmbiguousError):
                await first.network.reach("node-1")
            nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_who_has_met_neither_of_two_nodes_under_one_id_sends_to_neither(
    make_node: MakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The conflict may be passed on only with the periodic exchange.
    monkeypatch.setattr("novacron.network.members.PUSH_PULL_INTERVAL_SECONDS", 2.0)
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            third = await make_node(3, seeds=(first.address,)).start(nursery)
            for boot_id in ("original", "copy"):
                node = make_node(2, seeds=(first.address,))
                node.view.boot_id = boot_id
                await node.start(nursery)
                await until(lambda: "node-2" in names(third))
            await until(lambda: node.id in first.network._registry.duplicate_ids)
            members = third.network._members
            assert members is not None
            await until(lambda: members._in_use)
            with pytest.raises(NodeIdInUseError):
                await third.network.reach("node-2")
            nursery.cancel_scope.cancel()
