"""Nodes that know each other without having met."""

from __future__ import annotations

import pytest
import trio

from novacron.network.errors import NodeIdInUseError, PeerAmbiguousError, PeerIsSelfError
from tests.network.conftest import MakeNode, Node, until


def names(node: Node) -> list[str]:
    return [row["name"] for row in node.network.nodes()]


async def wait_known(node: Node, *expected: str) -> None:
    await until(lambda: sorted(names(node)) == list(expected))


async def test_two_nodes_that_know_only_a_third_reach_each_other_by_name(
    make_node: MakeNode,
) -> None:
    """As in the cluster that the guide builds: all listen on every address, and say none."""
    with trio.fail_after(120):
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
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            second = await make_node(2, seeds=(first.address,)).start(nursery)
            third = await make_node(3, seeds=(first.address,)).start(nursery)
            for node in (first, second):
                await wait_known(node, "node-1", "node-2", "node-3")
            first.network.forget(third.id)
            assert "node-3" in names(first), "it is there"
            await third.network.drain()
            await third.network.shutdown()
            await until(lambda: first.network.session(third.id) is None)
            first.network.forget(third.id)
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


async def test_a_name_that_two_nodes_have_is_nobody_s(make_node: MakeNode) -> None:
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            second = make_node(2, seeds=(first.address,))
            second.network._identity.node_name = "node-1"
            await second.start(nursery)
            await until(lambda: names(first) == ["node-1", "node-1"])
            with pytest.raises(PeerAmbiguousError, match="several nodes"):
                await first.network.reach("node-1")
            nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_who_has_met_neither_of_two_nodes_under_one_id_sends_to_neither(
    make_node: MakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The conflict may be passed on only with the periodic exchange.
    monkeypatch.setattr("novacron.network.members.TELL_EVERY", 2.0)
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            first = await make_node(1).start(nursery)
            third = await make_node(3, seeds=(first.address,)).start(nursery)
            for boot_id in ("original", "copy"):
                node = make_node(2, seeds=(first.address,))
                node.view.boot_id = boot_id
                await node.start(nursery)
                await until(lambda: "node-2" in names(third))
            await until(lambda: node.id in first.network._registry.disputed)
            members = third.network._members
            assert members is not None
            await until(lambda: members._in_use)
            with pytest.raises(NodeIdInUseError, match="is in use at"):
                await third.network.reach("node-2")
            nursery.cancel_scope.cancel()
