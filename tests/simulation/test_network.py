"""Requests and streams between simulated nodes fail as they do over TCP."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from novacron.errors import NetworkError
from novacron.network.errors import ConnectError
from novacron.protocol.events import ConnectionLostError, SessionTimeoutError
from tests.simulation.world import simulate

METHOD = "vm.spec_version"
"""Any method that has an access rule."""


def peers_of(host):
    return host.boot.parts.context.peers


def serve(host, seconds=0.0):
    """Answer requests after *seconds*, and return the list of those that have arrived."""
    arrived = []

    async def handle(node, body):
        arrived.append(body["number"])
        await trio.sleep(seconds)
        return body

    host.boot["peers"].peers.register_handler(METHOD, handle)
    return arrived


async def ask(source, target, number=0, within=5):
    request = partial(
        peers_of(source).request, target.id, METHOD, {"number": number}, within=within
    )
    return (await source.boot.call(request))["number"]


def test_a_cut_in_one_direction_loses_either_the_request_or_its_response():
    async def scenario(world):
        one, two, _ = world.hosts
        at_one, at_two = serve(one), serve(two)
        world.links.cut(one, two)
        for source, target in ((one, two), (two, one)):
            with pytest.raises(SessionTimeoutError):
                await ask(source, target)
        assert (at_one, at_two) == ([0], [])
        world.links.mend(one, two)
        assert await ask(one, two, 1) == 1
        assert at_two == [0, 1], "the first request arrives late, and first"

    simulate(scenario, seed=1)


def test_a_thawed_node_finds_the_requests_that_its_kernel_has_taken():
    async def scenario(world):
        one, two, _ = world.hosts
        serve(two)
        two.freeze_node()
        world.scheduler.call_later(20, two.thaw_node)
        began = world.now
        await ask(one, two, within=30)
        return round(world.now - began, 1)

    assert simulate(scenario, seed=1) == 20


def test_requests_keep_their_order_on_a_lossy_link():
    async def scenario(world):
        one, two, _ = world.hosts
        arrived, began = serve(two), world.now
        world.links.degrade(one, two, delay_seconds=0.05, loss=0.3)
        async with trio.open_nursery() as nursery:
            for number in range(30):
                nursery.start_soon(ask, one, two, number, 60)
                await trio.sleep(0.001)
        assert arrived == list(range(30))
        assert world.now - began > 0.2

    simulate(scenario, seed=1)


@pytest.mark.parametrize(
    ("fault", "noticed_after", "dial_fails_with"),
    [("kill_node", 0, "refused"), ("power_off", 60, "timed out"), ("freeze_node", 60, "timed out")],
)
def test_only_a_living_kernel_closes_the_sessions_of_a_node(fault, noticed_after, dial_fails_with):
    async def scenario(world):
        one, two, _ = world.hosts
        serve(two, seconds=1000)
        world.scheduler.call_later(1, getattr(two, fault))
        began = world.now + 1
        with pytest.raises(ConnectionLostError):
            await ask(one, two, within=100)
        assert round(world.now - began) == noticed_after
        assert two.id not in peers_of(one).round_trips()
        with pytest.raises(ConnectError) as caught:
            await ask(one, two)
        assert dial_fails_with in caught.value.why

    simulate(scenario, seed=1)


def test_a_silent_peer_counts_as_disconnected_and_a_rebooted_one_is_reached_again():
    async def scenario(world):
        one, two, three = world.hosts
        two.power_off()
        await trio.sleep(15)
        assert list(peers_of(one).round_trips()) == [three.id]
        two.power_on()
        await trio.sleep(5)
        assert one.boot.network.session(two.id) is None
        with pytest.raises(NetworkError):
            await ask(one, two)
        await two.start_node()
        serve(two)
        assert await ask(one, two, 7) == 7

    simulate(scenario, seed=1)


def test_a_stream_carries_bytes_both_ways_and_breaks_when_its_peer_is_killed():
    async def scenario(world):
        one, two, _ = world.hosts

        async def echo(stream):
            async for data in stream:
                await stream.send_all(data.upper())

        async def talk():
            async with await peers_of(one).open_stream(two.id, "echo") as stream:
                await stream.send_all(b"abc")
                await stream.send_eof()
                assert [await stream.receive_some(2) for _ in range(3)] == [b"AB", b"C", b""]
            async with await peers_of(one).open_stream(two.id, "echo") as stream:
                two.kill_node()
                with pytest.raises(trio.BrokenResourceError):
                    await stream.receive_some()

        peers_of(two).serve_streams("echo", echo)
        await one.boot.call(talk)

    simulate(scenario, seed=1)
