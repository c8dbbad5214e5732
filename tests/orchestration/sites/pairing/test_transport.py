"""Requests and streams between all nodes of two sites, of which one node can be dialled."""

from __future__ import annotations

import itertools
import os
import socket
import zlib
from unittest.mock import patch

import pytest
import trio

from novacron.dwcp import Dwcp
from novacron.dwcp.errors import TransferRefusedError
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.errors import RequestFailedError
from novacron.network.session import STATUS_UNKNOWN_METHOD
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.sites.pairing import budget, routes, tickets
from novacron.orchestration.sites.pairing.errors import SiteRefusedError, SiteUnreachableError
from novacron.orchestration.sites.pairing.messages import Envelope, SiteNode, StreamOptions
from novacron.orchestration.sites.pairing.site_peers import (
    ANY_NODE,
    MAX_MESSAGE_BYTES,
    MAX_MESSAGE_VALUES,
    MAX_WINDOW_BYTES,
)
from novacron.security.access.policy import RULES
from novacron.vm.errors import VmCapacityError, VmInvalidError, VmNotFoundError
from tests.orchestration.sites.memory_sites import memory_sites
from tests.orchestration.sites.paired import paired_sites
from tests.waiting import DEADLINE, until

DATA = os.urandom(300_000) + bytes(900_000)


def offer(sites, name):
    """Serve a method that says who called, one that refuses, and a stream that echoes."""
    breaks = []

    async def who(caller, body):
        return {
            "at": name,
            "site": caller.pairing.name,
            "node": caller.node.id,
            "storage": caller.pairing.grants.storage_bytes,
            **body,
        }

    async def refuse(caller, body):
        raise VmCapacityError("the pool is full", why="of copies", remedy="add a disk")

    async def echo(caller, stream):
        await stream.send_all(f"{name} {stream.peer} {stream.service}\n".encode())
        try:
            async for data in stream:
                await stream.send_all(data)
        except trio.BrokenResourceError:
            breaks.append(caller.node.id)

    sites.register_handler("test.who", who)
    sites.register_handler("test.refuse", refuse)
    sites.serve_streams("test.echo", echo, compress=True)
    return breaks


async def read_all(stream):
    return b"".join([bytes(data) async for data in stream])


async def echoed(stream, data):
    async def send():
        await stream.send_all(data)
        await stream.send_eof()

    async with stream, trio.open_nursery() as nursery:
        nursery.start_soon(send)
        return await read_all(stream)


async def check_calls(peers, source, site, target, name):
    answer = await peers.request(target, "test.who", {"text": "grüß"})
    assert answer == {"at": name, "site": site, "node": source, "storage": 1 << 40, "text": "grüß"}
    with pytest.raises(VmCapacityError, match=r"the pool is full: of copies\. Add a disk") as full:
        await peers.request(target, "test.refuse", {})
    assert full.value.node == f"{peers.name}/{name}"
    with pytest.raises(UnknownRequestError):
        await peers.request(target, "host.read", {})
    with pytest.raises(TransferRefusedError, match="no service"):
        await peers.open_stream(target, "test.absent")
    stream = await peers.open_stream(target, "test.echo", compress=True)
    assert stream.peer == target
    assert await echoed(stream, DATA) == f"{name} {source} test.echo\n".encode() + DATA


async def opened(node, site, target):
    stream = await node.sites.peers(site).open_stream(target.id, "test.echo")
    assert await stream.receive_some()
    return stream


async def test_the_sites_in_memory_behave_like_real_ones():
    async with memory_sites() as wan:
        breaks = offer(wan["b"], "b")
        peers = wan["a"].peers("dr")
        await check_calls(peers, "a", "main", "b", "b")
        async with await peers.open_stream("b", "test.echo") as stream:
            await stream.receive_some()
            wan.cut()
            with pytest.raises(trio.BrokenResourceError):
                await read_all(stream)
        await until(lambda: breaks == ["a"])
        with pytest.raises(SiteUnreachableError):
            await peers.request("b", "test.who", {})


@pytest.mark.slow
async def test_every_node_reaches_every_node_of_the_other_site(tmp_path, monkeypatch):
    async with paired_sites(tmp_path, main=2, dr=2) as (main, dr):
        breaks = {node: offer(node.sites, node.name) for node in (*main, *dr)}
        # From dr first, whose nodes cannot dial and must have the links opened for them.
        for b, a in itertools.product(dr, main):
            await check_calls(b.sites.peers("main"), b.id, "dr", a.id, a.name)
            await check_calls(a.sites.peers("dr"), a.id, "main", b.id, b.name)
        await a_stream_that_breaks_is_not_taken_for_whole(main, dr, breaks)
        await long_messages_and_attached_sockets_are_relayed(main, dr)
        await only_one_port_is_used_and_the_links_are_measured(main, dr)
        await nothing_of_the_cluster_is_reached(main, dr)
        await no_node_passes_for_one_of_the_other_site(main, dr)
        await messages_and_windows_are_limited(main, dr)
        await a_second_address_outlasts_a_node(main, dr)
        await a_revoked_node_is_shut_out(main, dr)
        await revoking_ends_open_streams(main, dr, monkeypatch)


async def a_stream_that_breaks_is_not_taken_for_whole(main, dr, breaks):
    """The link breaks beyond the relay dr-1, or before it, as seen from either end."""
    wan = dr[0].pairing.connections.channels["main"].transport.links
    lan = dr[0].real[Dwcp].engine_service.links
    for links, peer in ((wan, main[1]), (lan, dr[1])):
        for source, site, target in ((main[1], "dr", dr[1]), (dr[1], "main", main[1])):
            breaks[target].clear()
            async with await opened(source, site, target) as stream:
                links.expel(peer.id, NovaCronError("cut by the test"))
                with pytest.raises(trio.BrokenResourceError):
                    await read_all(stream)
                await until(lambda source=source, target=target: breaks[target] == [source.id])


async def long_messages_and_attached_sockets_are_relayed(main, dr):
    peers, text = main[1].sites.peers("dr"), os.urandom(1_200_000).hex()
    assert (await peers.request(dr[1].id, "test.who", {"text": text}))["text"] == text
    with pytest.raises(VmInvalidError, match="too long"):
        await peers.request(dr[0].id, "test.who", {"text": "x" * (MAX_MESSAGE_BYTES + 9000)})
    assert (await peers.request(ANY_NODE, "test.who", {}))["at"] == "dr-1"
    assert (await peers.find_node("DR-2")).id == dr[1].id
    assert [await peers.supports_lanes(one.id) for one in dr] == [True, False]

    ours, theirs = socket.socketpair()
    async with await peers.open_stream(dr[1].id, "test.echo", attach=theirs, lane=1) as stream:
        local = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        assert (await echoed(local, DATA)).endswith(DATA)
        await stream.wait_closed()


async def only_one_port_is_used_and_the_links_are_measured(main, dr):
    for node in main:
        assert node.pairing.connections.listener.address is None
        assert await node.sites.peers("dr").supports_lanes(dr[0].id)
        [link] = node.pairing.connections.channels["dr"].transport.links.statistics()
        assert (link["address"], link["encrypted"]) == (dr[0].address, True)
        assert node.sites.peers("dr").link_peer(dr[1].id) == dr[0].id
    predicted = await dr[0].real[Dwcp].pba.view(0, {})
    assert {one.id for one in main} <= {link["peer"] for link in predicted}
    for _ in range(5):
        await dr[0].real[Dwcp].pba._forecasts.observe({one.id: 6e6 for one in main})
    own, relayed = [await node.sites.peers("main").predict_rate(1e9) for node in dr]
    assert 0 < own.low <= own.median <= own.high
    assert 0 < relayed.low <= relayed.median <= relayed.high
    site = await dr[1].call("GET", "sites/main")
    assert (site["reachable"], site["through"]) == (True, "dr-1")
    assert sorted(one["name"] for one in site["nodes"]) == ["main-1", "main-2"]


async def nothing_of_the_cluster_is_reached(main, dr):
    session = main[0].pairing.connections.channels["dr"].session(dr[0].id)
    served = set(dr[0].pairing.connections.channels["main"].methods)
    assert served == {
        *("site.call", "site.report", "site.rest", "site.break", "site.revoked"),
        *("amst.link", "amst.close", "amst.call-back", "amst.stream", "amst.lane"),
    }
    for method in {name for name, rule in RULES.items() if rule.node} - served:
        with pytest.raises(RequestFailedError) as refusal:
            await session.request(method, b"{}", within=DEADLINE)
        assert refusal.value.status == STATUS_UNKNOWN_METHOD, method

    peers = main[0].sites.peers("dr")
    for node in dr:
        node.real["peers"].peers.serve_streams("cluster.only", read_all)
        with pytest.raises(TransferRefusedError, match="no service"):
            await peers.open_stream(node.id, "cluster.only")
    with patch.object(tickets, "MAX_STREAMS", 0):
        for node in dr:
            with pytest.raises(NovaCronError, match=r"^too many open byte streams"):
                await peers.open_stream(node.id, "test.echo")
    for target in (main[1].id, "localhost", dr[1].id[:8]):
        with pytest.raises(VmNotFoundError):
            await peers.request(target, "test.who", {})
    for side in (main, dr):
        for node in side:
            members = {one["node_id"] for one in node.real[Network].nodes()}
            assert members == {one.id for one in side}


async def no_node_passes_for_one_of_the_other_site(main, dr):
    channel = main[0].pairing.connections.channels["dr"]
    streams = (None, StreamOptions(window_bytes=1 << 20))
    for source, target, stream in itertools.product(("", dr[0].id, dr[1].id), dr, streams):
        method = "test.echo" if stream else "test.who"
        envelope = Envelope(
            source=source, target=target.id, method=method, within=60, stream=stream
        )
        reply = await channel.call(channel.session(dr[0].id), envelope)
        assert "cannot use the id" in reply.failure.what

    partner, peers = dr[0].pairing.connections.channels["main"], main[0].sites.peers("dr")
    nodes = [SiteNode(id=one, name="x", is_up=True) for one in ("", main[1].id, dr[0].id)]
    with patch.object(partner, "_local", partner._local._replace(own_nodes=lambda: tuple(nodes))):
        await until(lambda: [one.id for one in peers.all_nodes()] == [dr[0].id])

    router = dr[1].sites.router
    offer_here = router._offer_here

    def misnamed(*arguments):
        return offer_here(*arguments).model_copy(update={"node": main[1].id})

    with (
        patch.object(router, "_offer_here", misnamed),
        pytest.raises(SiteRefusedError, match="cannot use the id"),
    ):
        await peers.open_stream(dr[1].id, "test.echo")


async def messages_and_windows_are_limited(main, dr):
    channel = main[0].pairing.connections.channels["dr"]
    session = channel.session(dr[0].id)
    dense = b'{"roots_number":0,"revoked_number":0,"x":[%s[]]}' % (b"[]," * MAX_MESSAGE_VALUES)
    with pytest.raises(RequestFailedError, match="invalid message"):
        await session.request("site.report", zlib.compress(dense), within=DEADLINE)
    # The first fragment of a long message is refused before the rest is fetched.
    first = b"\x01" + bytes(8) + MAX_MESSAGE_BYTES.to_bytes(8)
    with (
        patch.object(budget, "MAX_HELD_BYTES", MAX_MESSAGE_BYTES),
        pytest.raises(RequestFailedError, match="too many messages"),
    ):
        await session.request("site.call", first, within=DEADLINE)
    with pytest.raises(NovaCronError, match="window of a stream between sites is limited"):
        await channel.transport.streams.open(
            dr[0].id, "test.echo", window_bytes=MAX_WINDOW_BYTES + 1
        )


async def a_second_address_outlasts_a_node(main, dr):
    await main[0].call("PATCH", "sites/dr", addresses=[one.address for one in dr])
    channel = main[1].pairing.connections.channels["dr"]
    await until(lambda: channel.session(dr[1].id))
    await dr[0].stop()
    await until(lambda: not channel.session(dr[0].id))
    peers = main[1].sites.peers("dr")
    await check_calls(peers, main[1].id, "main", dr[1].id, "dr-2")
    with pytest.raises(SiteUnreachableError, match="node dr-1 of the other site is unreachable"):
        await peers.request(dr[0].id, "test.who", {})
    await dr[0].start()
    offer(dr[0].sites, "dr-1")
    await until(lambda: channel.session(dr[0].id))
    await check_calls(peers, main[1].id, "main", dr[0].id, "dr-1")


async def a_revoked_node_is_shut_out(main, dr):
    # As a node would that has not heard of its revocation.
    main[1].pairing.credentials.check_not_revoked = lambda: None
    async with await opened(dr[0], "main", main[1]) as stream:
        await main[0].call("POST", "certificates/revoke", target=main[1].id)
        with pytest.raises(trio.BrokenResourceError):
            await read_all(stream)
    channel = main[1].pairing.connections.channels["dr"]
    await until(
        lambda: all("cluster has revoked it" in one for one in channel.address_problems().values())
    )
    assert not channel.connected_nodes()
    await until(lambda: dr[1].sites.pairing("main").trust.revoked)
    assert (await main[0].sites.peers("dr").request(dr[0].id, "test.who", {}))["at"] == "dr-1"


async def revoking_ends_open_streams(main, dr, monkeypatch):
    async with await opened(main[0], "dr", dr[1]) as stream:
        assert (await dr[0].call("POST", "sites/main/revoke"))["state"] == "revoked"
        with pytest.raises(trio.BrokenResourceError):
            await read_all(stream)
    with pytest.raises(SiteRefusedError, match="the pairing with site main is revoked"):
        await dr[0].sites.peers("main").request(main[0].id, "test.who", {})
    peers = main[0].sites.peers("dr")
    await until(lambda: "the other site has revoked the pairing" in peers.status().problem)
    monkeypatch.setattr(routes, "WAIT_SECONDS", 0.1)
    with pytest.raises(NovaCronError, match="the other site has revoked the pairing"):
        await peers.request(dr[0].id, "test.who", {})
    monkeypatch.undo()
