"""Full meshes of sessions on memory streams, with time that jumps: who pings, and who is missed."""

from contextlib import asynccontextmanager

import pytest
import trio

from novacron.network.liveness import MAX_PINGED_PEERS, Liveness
from novacron.network.members import HEARD
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.orchestration.frame.peers import MAX_SILENT_PINGS
from novacron.protocol.codes import GoodbyeReason
from novacron.protocol.events import Closed
from novacron.protocol.session import LocalParty
from novacron.protocol.states import Role
from tests.network.authority import node_id
from tests.network.memory import memory_stream_pair

PING_SECONDS = 5.0
NOTICE_SECONDS = MAX_SILENT_PINGS * PING_SECONDS + 0.2
"""After which a node that pings all its peers itself has missed one, and the time for a list."""


class Node:
    """The first two are witnesses. An *older* node knows nothing of them."""

    def __init__(self, number, *, older):
        self.id = node_id(number + 1)
        self.is_witness = number < 2 and not older
        self.is_older = older
        self.hangs = False
        self.frames = 0
        self.registry = SessionRegistry()
        self.liveness = Liveness(self.registry, PING_SECONDS, lambda: self.is_witness)
        self.handlers = {"slow": slow} | ({} if older else {HEARD: self.liveness.handle_list})

    async def serve(self, stream, role, other):
        send = stream.send_all

        async def send_unless_hung(data):
            while self.hangs:
                await trio.sleep(1)
            self.frames += 1
            await send(data)

        stream.send_all = send_unless_hung
        local = LocalParty(self.id, "boot", ping_interval=PING_SECONDS)
        session = PeerSession(
            stream, role, local, other.id, self.handlers, started_at=trio.current_time()
        )
        await session.handshake()
        self.registry.add(session)
        await session.run()
        self.registry.remove(session)

    def hears(self, other):
        session = self.registry.find(other.id)
        return session is not None and (
            session.protocol.idle_seconds(trio.current_time()) < MAX_SILENT_PINGS * PING_SECONDS
        )


async def slow(session, body):
    await trio.sleep(100)
    return body


@asynccontextmanager
async def mesh(count, older=()):
    nodes = [Node(number, older=number in older) for number in range(count)]
    async with trio.open_nursery() as nursery:
        for number, node in enumerate(nodes):
            if not node.is_older:
                nursery.start_soon(node.liveness.run)
            for other in nodes[:number]:
                near, far = memory_stream_pair("near:1", b"", "far:1", b"")
                nursery.start_soon(node.serve, near, Role.INITIATOR, other)
                nursery.start_soon(other.serve, far, Role.ACCEPTOR, node)
        await trio.sleep(2.1 * PING_SECONDS)  # Just after a ping has been answered.
        yield nodes
        nursery.cancel_scope.cancel()


async def test_an_idle_node_sends_as_many_frames_among_12_as_among_4(autojump_clock):
    sent = {}
    for count in (4, 12):
        async with mesh(count) as nodes:
            before = nodes[-1].frames
            await trio.sleep(18 * PING_SECONDS)  # Longer than the idle timeout.
            sent[count] = nodes[-1].frames - before
            assert all(nodes[-1].hears(other) for other in nodes[:-1])
    # In each interval, a ping and a pong for each witness, and for one of the other nodes.
    assert sent == pytest.approx({4: 18 * 6, 12: 18 * 6}, abs=10)


@pytest.mark.parametrize(
    ("hung", "older"),
    [((5,), ()), ((0, 1, 5), ()), ((0, 5), ()), ((5,), (0, 1)), ((5,), (0, 3, 5))],
    ids=["one", "with all witnesses", "with a witness", "older witnesses", "mixed releases"],
)
async def test_all_miss_a_hung_node_in_time_and_hear_it_again(autojump_clock, hung, older):
    async with mesh(7, older) as nodes:
        others = [node for number, node in enumerate(nodes) if number not in hung]
        for phase in (0.1, 2.3):
            await trio.sleep(phase)
            for number in hung:
                nodes[number].hangs = True
            await trio.sleep(NOTICE_SECONDS)
            for node in others:
                assert not any(node.hears(nodes[number]) for number in hung)
                assert all(node.hears(other) for other in others if other is not node)
            for number in hung:
                nodes[number].hangs = False
            await trio.sleep(PING_SECONDS)
            assert all(node.hears(nodes[5]) for node in others)


async def test_sessions_stop_resting_when_the_witnesses_resign(autojump_clock):
    async with mesh(5) as nodes:
        session = nodes[4].registry.find(nodes[3].id)
        assert session.protocol.is_resting
        assert sorted(nodes[4].liveness.witnesses()) == [nodes[0].id, nodes[1].id]
        nodes[0].is_witness = nodes[1].is_witness = False
        await trio.sleep(PING_SECONDS + 1)
        assert (session.protocol.is_resting, nodes[4].liveness.witnesses()) == (False, [])


async def test_a_resting_session_pings_during_a_long_request_and_closes_in_order(autojump_clock):
    async with mesh(4) as nodes:
        near, far = nodes[3].registry.find(nodes[2].id), nodes[2].registry.find(nodes[3].id)
        for session in (near, far):
            session.rest(1000)
        await trio.sleep(100)
        before = [session.protocol.link.samples for session in (near, far)]
        assert await near.request("slow", b"done", within=200) == b"done"
        for session, samples in zip((near, far), before, strict=True):
            assert session.protocol.link.samples - samples == 100 / PING_SECONDS
        await trio.sleep(100)
        near.leave(GoodbyeReason.UNNEEDED, "")
        await near.ended.wait()
        assert isinstance(near.outcome, Closed)


async def test_pings_stay_bounded_when_all_witnesses_fall_silent(autojump_clock):
    async with mesh(20) as nodes:
        nodes[0].hangs = nodes[1].hangs = True
        await trio.sleep(NOTICE_SECONDS)
        links = [nodes[-1].registry.find(one.id).protocol.link for one in nodes[2:-1]]
        before = sum(link.pings_sent for link in links)
        nodes[2].hangs = True
        await trio.sleep(8 * PING_SECONDS)
        assert sum(link.pings_sent for link in links) - before <= 8 * (MAX_PINGED_PEERS + 2)
        assert [one for one in nodes[:-1] if not nodes[-1].hears(one)] == nodes[:3]
