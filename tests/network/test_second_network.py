"""Real sessions between nodes that have a second address, also while packets vanish."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from bench.lab.netns import Lab, Namespace
from novacron.config.schema import NetworkSettings
from novacron.environment.ports import AddressInvalidError, AddressUnavailableError, PortTakenError
from novacron.network import path_keeper, second_listener
from novacron.network.members import Member, Members, is_valid_member_row
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.protocol import multipath
from novacron.protocol.events import Closed
from tests.lab.privilege import needs_lab
from tests.network.authority import node_id
from tests.network.conftest import MakeNode, Node
from tests.waiting import DEADLINE, until

METHOD = "cache.changed"
BOTH = ["first", "second"]


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """The waits before a repair is tried or trusted; their lengths are tested in simulated time."""
    monkeypatch.setattr(multipath, "STEADY_SECONDS", 0.2)
    monkeypatch.setattr(path_keeper, "REDIAL_SECONDS", 0.1)
    monkeypatch.setattr(second_listener, "RETRY_SECONDS", 0.1)


@pytest.fixture
def two_homed(make_node: MakeNode) -> MakeNode:
    def make(number: int, **settings: Any) -> Node:
        addresses = {"listen_address": f"127.0.1.{number}", "second_address": f"127.0.2.{number}"}
        return make_node(number, **(addresses | settings))

    return make


@asynccontextmanager
async def running(*nodes: Node) -> AsyncIterator[trio.Nursery]:
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            for node in nodes:
                await node.start(nursery)
            yield nursery
            for node in nodes:
                await node.network.shutdown()
            nursery.cancel_scope.cancel()


def up(node: Node, other: Node) -> list[str]:
    return [path.name for path in node.network.paths.to(other.id) if path.is_up]


async def until_up(a: Node, b: Node, names: list[str]) -> None:
    await until(lambda: up(a, b) == up(b, a) == names, every=0.01)


def serve_echo(node: Node) -> list[bytes]:
    """Return the requests that the node has carried out."""
    served: list[bytes] = []

    async def echo(session: PeerSession, body: bytes) -> bytes:
        served.append(body)
        return body

    node.network.register_handler(METHOD, echo)
    return served


async def test_a_session_has_a_connection_from_and_to_each_address(two_homed: MakeNode) -> None:
    a, b = two_homed(1), two_homed(2)
    async with running(a, b):
        serve_echo(b)
        session = await a.network.reach(b.address)
        await until_up(a, b, BOTH)
        theirs: Any = b.network.session(a.id)
        assert theirs.multipath.connection("second").peer_address.startswith("127.0.2.1:")
        assert [tuple(path) for path in a.network.paths.to(b.id)] == [
            ("first", "127.0.1.1", "127.0.1.2", True),
            ("second", "127.0.2.1", "127.0.2.2", True),
        ]
        [peer] = a.network.describe_peers()["peers"]
        assert sorted(one["in_use"] for one in peer["paths"]) == [False, True]
        body = bytes(range(256)) * 4000
        for _ in range(6):  # More than a window.
            assert await session.request(METHOD, body, within=DEADLINE) == body
        await b.network.drain()
        await session.ended.wait()
        assert (session.outcome, theirs.outcome, up(a, b)) == (Closed(), Closed(), [])


async def test_a_node_with_one_address_has_a_plain_session_in_both_directions(
    two_homed: MakeNode,
) -> None:
    a, b, c = two_homed(1), two_homed(2, second_address=None), two_homed(3)
    async with running(a, b, c):
        sessions = [await a.network.reach(b.address), await b.network.reach(c.address)]
        await until(lambda: b.network.members.second_address_of(c.id))
        assert [session.multipath for session in sessions] == [None, None]
        assert up(a, b) == up(b, c) == up(c, b) == ["first"]
        assert "paths" not in a.network.describe_peers()["peers"][0]


async def test_the_address_is_added_changed_and_removed_while_the_nodes_run(
    two_homed: MakeNode,
) -> None:
    a, b = two_homed(1), two_homed(2, second_address=None)
    async with running(a, b):
        await a.network.reach(b.address)
        await b.network.set_second_address(" 127.0.2.2 ")
        await until_up(a, b, BOTH)
        session: Any = a.network.session(b.id)
        for node, host in ((b, "127.0.3.2"), (a, "127.0.3.1")):
            await node.network.reload(NetworkSettings(second_address=host))

        def ends() -> object:
            found = session.multipath.connection("second")
            return found and (found.local_host, found.peer_address)

        await until(lambda: ends() == ("127.0.3.1", f"127.0.3.2:{b.host_port[1]}"))
        await until_up(a, b, BOTH)
        await b.network.set_second_address(None)
        await until(lambda: ends() is None and len(a.network.paths.to(b.id)) == 1)
        assert await session.ping(DEADLINE)
        for host in ("127.0.2.2", "127.0.3.2"):
            with pytest.raises(ConnectionRefusedError), trio.socket.socket() as probe:
                await probe.connect((host, b.host_port[1]))


async def test_an_unusable_address_is_refused_and_changes_nothing(two_homed: MakeNode) -> None:
    a = two_homed(1)
    async with running(a):
        with socket.create_server(("127.0.3.1", a.host_port[1])):
            for text, error, said in (
                ("127.0.3.1", PortTakenError, "in use"),
                ("192.0.2.1", AddressUnavailableError, "no network interface"),
                ("127.0.1.1", AddressInvalidError, "first address"),
                ("127.0.3.1/24", AddressInvalidError, "prefix length"),
                ("0.0.0.0", AddressInvalidError, "cannot connect"),
            ):
                with pytest.raises(error, match=said):
                    await a.network.set_second_address(text)
        assert (a.network.paths.own_second, a.network.path_problems()) == ("127.0.2.1", [])


async def test_a_node_boots_without_its_second_address_and_takes_it_when_it_can(
    two_homed: MakeNode,
) -> None:
    with socket.create_server(("127.0.2.2", 0)) as squatter:
        a, b = two_homed(1), two_homed(2, port=squatter.getsockname()[1])
        async with running(a, b):
            await until(lambda: len(b.network.path_problems()) == 2)
            assert "the port is in use" in b.network.path_problems()[1]
            squatter.close()
            await a.network.reach(b.address)
            await until_up(a, b, BOTH)
            await until(lambda: not b.network.path_problems())


async def test_a_connection_joins_no_session_whose_token_it_lacks(two_homed: MakeNode) -> None:
    """The peer has then forgotten the session, so it is ended here too."""
    a, b = two_homed(1), two_homed(2)
    async with running(a, b):
        session: Any = await a.network.reach(b.address)
        await until_up(a, b, BOTH)
        session.multipath.token = bytes(16)
        session.multipath.drop("second")
        await session.ended.wait()


async def test_a_peer_that_dies_ends_the_session_at_once(two_homed: MakeNode) -> None:
    a, b = two_homed(1), two_homed(2)
    async with running(a):
        async with running(b):
            session = await a.network.reach(b.address)
            await until_up(a, b, BOTH)
        await session.ended.wait()
        assert up(a, b) == a.network.path_problems() == []


def test_only_a_node_itself_removes_its_second_address() -> None:
    async def main() -> None:
        members = Members(Member(node_id(1), "a", "", 1), SessionRegistry())
        row = {"node_id": node_id(2), "name": "b", "address": "b:1", "seen_seconds": 0}

        def after(since: int, first_hand: bool = False, **second: str) -> str:
            members.merge_row({**row, "since": since, **second}, first_hand=first_hand)
            return members.second_address_of(node_id(2))

        assert after(5) == after(4, second_address="10.0.0.4") == ""
        assert after(5, second_address="10.0.0.5") == "10.0.0.5"
        assert after(5, second_address="10.0.0.9") == "10.0.0.5"
        assert after(6) == "10.0.0.5"  # As an earlier release passes it on.
        assert after(7, second_address="10.0.0.7") == "10.0.0.7"
        assert after(7, first_hand=True) == ""
        assert "second_address" not in members.rows()[0]
        for bad in ("name", "10.0.0.1:1", 5, None, "\0"):
            assert not is_valid_member_row({**row, "since": 1, "second_address": bad})

    trio.run(main)


class Switches:
    """Drops packets by address, in a namespace whose loopback is both networks."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        chain = "chain ip cut input { type filter hook input priority 0; }"
        namespace.run(["nft", f"add table ip cut; add {chain}"])

    def cut(self, *matches: str) -> None:
        """Replace all cuts."""
        rules = "".join(f"; add rule ip cut input ip {match} drop" for match in matches)
        self._namespace.run(["nft", f"flush chain ip cut input{rules}"])

    def run(self, main: Callable[[], Awaitable[None]]) -> None:
        with self._namespace.entered():
            trio.run(main)


@pytest.fixture
def switches() -> Iterator[Switches]:
    with Lab() as lab:
        yield Switches(lab.namespace("both"))


@needs_lab
@pytest.mark.slow
def test_each_request_is_carried_out_once_while_one_network_after_the_other_fails(
    switches: Switches, two_homed: MakeNode
) -> None:
    faults = (
        ("daddr 127.0.1.0/24", "second"),
        ("daddr 127.0.2.0/24", "first"),
        ("daddr 127.0.1.2", "second"),
        ("saddr 127.0.1.2", "second"),
    )

    async def main() -> None:
        a, b = two_homed(1), two_homed(2)
        async with running(a, b) as nursery:
            served, answered = serve_echo(b), []
            session = await a.network.reach(b.address)

            async def call() -> None:
                while True:
                    body = b"%d" % len(answered)
                    answered.append(await session.request(METHOD, body, within=DEADLINE))
                    await trio.sleep(0.01)

            nursery.start_soon(call)
            for match, living in faults:
                await until_up(a, b, BOTH)
                switches.cut(match)
                await until_up(a, b, [living])
                count = len(answered)
                await until(lambda count=count: len(answered) > count + 1, every=0.01)
                switches.cut()
            assert served == [b"%d" % number for number in range(len(served))]
            assert a.network.sessions() == [session]

    switches.run(main)


@needs_lab
@pytest.mark.slow
def test_a_node_that_starts_while_the_first_network_is_down_reaches_its_saved_members(
    switches: Switches, two_homed: MakeNode, tmp_path: Path
) -> None:
    async def main() -> None:
        # Longer than the test may take: waiting for the first address would fail it.
        options = {"data": tmp_path, "connect_timeout": 2 * DEADLINE}
        a, b = two_homed(1, **options), two_homed(2)
        async with running(b):
            async with running(a):
                await a.network.reach(b.address)
                await until_up(a, b, BOTH)
            await b.wait_sessions(0)
            switches.cut("daddr 127.0.1.0/24")
            a = two_homed(1, seeds=(b.address,), **options)
            async with running(a):
                session = await a.network.reach("node-2")
                assert session.stream.peer_address.startswith("127.0.2.2:")
                await until(lambda: a.seed["state"] == "connected")
                await until_up(a, b, ["second"])
                switches.cut()
                await until_up(a, b, BOTH)
                assert a.network.session(b.id) is session

    switches.run(main)


@needs_lab
@pytest.mark.slow
def test_a_wildcard_listener_serves_the_second_address_and_keeps_its_first(
    switches: Switches, two_homed: MakeNode
) -> None:
    async def main() -> None:
        a, b = two_homed(1), two_homed(2, listen_address="0.0.0.0")
        async with running(a, b):
            first = f"127.0.1.2:{b.host_port[1]}"
            await a.network.reach(first)
            await until_up(a, b, BOTH)
            switches.cut("daddr 127.0.1.0/24")
            await until_up(a, b, ["second"])
            await b.network.members.push()
            assert a.network.members.address_of(b.id) == first

    switches.run(main)
