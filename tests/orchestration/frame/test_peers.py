"""Requests between nodes over real sessions, of any length."""

import os

import pytest
import trio

from novacron.orchestration.frame.peer_messages import (
    MAX_MESSAGE_BYTES,
    MessageInvalidError,
    decode,
    encode,
)
from novacron.orchestration.frame.peers import NodePeers, UnknownRequestError, memory_window_bytes
from novacron.vm.errors import VmConflictError
from tests.network.authority import Authority, Certificates, node_id
from tests.network.conftest import Node


async def test_an_answer_that_is_longer_than_a_frame_comes_whole(tmp_path):
    authority = Authority(tmp_path)
    first, second = (
        Node(number, Certificates(authority, node_id(number)), max_frame_bytes=65536)
        for number in (1, 2)
    )
    long = os.urandom(200_000).hex()

    async def answer(node, body):
        assert node == second.id
        if not body:
            raise VmConflictError("nothing is asked for", remedy="ask for something")
        return {"text": long[: body["length"]]}

    async with trio.open_nursery() as nursery:
        await first.start(nursery)
        await second.start(nursery)
        NodePeers(first.network, None).register_handler("host.read", answer)
        peers = NodePeers(second.network, None)
        await second.network.reach(first.address)
        for length in (10, 400_000, 30_000):
            said = await peers.request(first.id, "host.read", {"length": length})
            assert said == {"text": long[:length]}
        assert peers._fragments._pending == {}
        assert peers.round_trips().keys() == {first.id}
        with pytest.raises(VmConflictError, match="nothing is asked for"):
            await peers.request(first.id, "host.read", {})
        with pytest.raises(UnknownRequestError):
            await peers.request(first.id, "vm.of_a_later_release", {})
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("lz4", [False, True])
def test_what_is_no_message_or_would_fill_the_memory_is_refused(lz4):
    assert encode({"a": "b" * 5000}, lz4=lz4)[:1] == (b"L" if lz4 else b"x")
    assert decode(encode({"a": "b" * 5000}, lz4=lz4)) == {"a": "b" * 5000}
    for bad in (
        b"",
        b"x",
        b"L",
        b"{",
        encode({"a": "b" * 5000}, lz4=lz4)[:-9],
        encode("b" * (MAX_MESSAGE_BYTES + 1), lz4=lz4),
    ):
        with pytest.raises(MessageInvalidError):
            decode(bad)


def test_the_window_of_memory_grows_with_the_way():
    assert [memory_window_bytes(way) >> 20 for way in (0.0002, 0.005, 0.2, None)] == [4, 12, 32, 32]
