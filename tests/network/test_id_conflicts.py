"""Two nodes under one id, as after a data directory was copied."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio

from novacron.component import HealthDepth, HealthState
from novacron.network import id_conflicts
from novacron.network.errors import NodeIdInUseError, RequestFailedError
from novacron.network.session import PeerSession
from tests.network.conftest import MakeNode, Node
from tests.waiting import DEADLINE, until


@pytest.fixture(autouse=True)
def methods_of_the_tests(
    peer_methods: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    peer_methods("echo")
    # A busy machine may keep a node that runs from answering for long.
    monkeypatch.setattr(id_conflicts, "PING_TIMEOUT_SECONDS", 60)


async def echo(session: PeerSession, body: bytes) -> bytes:
    return body


def copy_of(node: Node, make_node: MakeNode, number: int, **settings: object) -> Node:
    copy = make_node(number, **settings)
    assert copy.id == node.id
    copy.view.boot_id = "boot-of-the-copy"
    return copy


async def wait_told(node: Node) -> None:
    claims = node.network._own_id_conflicts
    assert claims is not None
    await until(claims.conflicting_addresses)


async def complaint(node: Node) -> str:
    health = await node.network.health_check(HealthDepth.SHALLOW)
    return health.message if health.state is HealthState.DEGRADED else ""


async def test_nothing_is_sent_to_either_of_two_nodes_under_one_id_and_both_say_so(
    make_node: MakeNode,
) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            original = await make_node(2).start(nursery)
            copy = await copy_of(original, make_node, 2).start(nursery)
            one = await make_node(1, seeds=(original.address, copy.address)).start(nursery)
            one.network.register_handler("echo", echo)
            await one.wait_sessions(2)
            for name in (original.id, original.address, copy.address):
                with pytest.raises(NodeIdInUseError) as caught:
                    await one.network.reach(name)
                assert original.address in caught.value.what
                assert copy.address in caught.value.what
            assert one.network.session(original.id) is None
            assert one.network.sessions() == []
            assert len(one.network.statistics()["peers"]) == 2
            for node, other in ((original, copy), (copy, original)):
                await wait_told(node)
                assert f"in use at {other.address}" in await complaint(node)
                session = await node.wait_session(one)
                with pytest.raises(RequestFailedError, match="in use at"):
                    await session.request("echo", b"", within=DEADLINE)
            nursery.cancel_scope.cancel()


async def test_when_one_of_the_two_stops_the_other_is_the_node(make_node: MakeNode) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            original = await make_node(2).start(nursery)
            copy = await copy_of(original, make_node, 2).start(nursery)
            one = await make_node(1, seeds=(original.address, copy.address)).start(nursery)
            with pytest.raises(NodeIdInUseError):
                await one.wait_sessions(2)
                await one.network.reach(original.id)
            await copy.network.drain()
            await copy.network.shutdown()
            session = await one.wait_session(original)
            assert session.boot_id == original.view.boot_id
            assert await one.network.reach(original.id) is session
            nursery.cancel_scope.cancel()


async def test_a_restored_node_takes_the_place_of_a_dead_one(
    make_node: MakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whose session looks well still, as after a power cut: nobody has closed the connection."""
    monkeypatch.setattr(id_conflicts, "PING_TIMEOUT_SECONDS", 2)
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            dead = await make_node(2).start(nursery)
            one = await make_node(1, seeds=(dead.address,)).start(nursery)
            await one.wait_session(dead)
            there = await dead.wait_session(one)
            # It reads no more, and so answers nothing.
            monkeypatch.setattr(there, "_handle_protocol_events", lambda events: None)
            await dead.network.shutdown()
            restored = copy_of(dead, make_node, 2, seeds=(one.address,))
            await restored.start(nursery)
            await restored.wait_session(one)
            session = await one.network.reach(dead.id)
            assert session.boot_id == restored.view.boot_id
            assert await complaint(restored) == ""
            nursery.cancel_scope.cancel()


async def test_two_nodes_under_one_id_that_meet_know_that_it_is_not_themselves(
    make_node: MakeNode,
) -> None:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            original = await make_node(2).start(nursery)
            copy = copy_of(original, make_node, 2, seeds=(original.address,))
            await copy.start(nursery)
            error = await until(lambda: copy.seed["error"])
            assert f"in use at {original.address}" in error
            assert f"in use at {original.address}" in await complaint(copy)
            await wait_told(original)
            assert "in use at 127.0.0.1" in await complaint(original)
            nursery.cancel_scope.cancel()
