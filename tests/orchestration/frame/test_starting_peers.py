"""A peer that is starting is waited for, and only its stated release makes it older."""

import contextlib
import math
import os

import pytest
import trio

from novacron.component import NodeState
from novacron.network import handshakes
from novacron.network.errors import RequestFailedError
from novacron.network.session import STATUS_STARTING
from novacron.orchestration.frame.peers import (
    Node,
    NodePeers,
    PeerStartingError,
    PeerStillStartingError,
    UnknownRequestError,
)
from novacron.orchestration.frame.spec_versions import (
    SpecUnsupportedError,
    check_spec_supported,
    serve_spec_version,
)
from novacron.orchestration.nodes.missing import missing_from_error
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from tests.clocks import resume
from tests.network import conftest
from tests.network.authority import Authority, Certificates, node_id
from tests.waiting import DEADLINE

LACKED_FEATURES = {
    "this": (),
    "3012f1f5": ("FEATURE_STARTING",),
    "ca96932b": ("FEATURE_STARTING", "FEATURE_LZ4"),
    "df844ba": ("FEATURE_STARTING", "FEATURE_LZ4", "FEATURE_TRACES"),
}
PROTECTED_VM = Vm.model_construct(name="web", protect=True)


class Pair:
    """A caller of this release, and a peer that has registered no handler yet."""

    def __init__(self, caller, peer):
        self.peer = peer
        self.session = caller.network.session(peer.id)
        self.calls = NodePeers(caller.network, None)
        self.serves = NodePeers(peer.network, None)

    async def request(self, method, body=None, within=60):
        return await self.calls.request(self.peer.id, method, body or {}, within=within)

    def after_three_requests(self, start):
        """Call *start* once the caller has been turned away three times."""
        request, sent = self.session.request, []

        async def counted(method, body, **options):
            if not method.startswith("peers."):
                sent.append(method)
                if len(sent) == 4:
                    start()
            return await request(method, body, **options)

        self.session.request = counted

    @contextlib.contextmanager
    def instant_responses(self, clock):
        """Time passes only between requests, so that no deadline strikes during one."""
        request = self.session.request

        async def instant(method, body, *, within):
            clock.autojump_threshold = math.inf
            try:
                return await request(method, body, within=within)
            finally:
                clock.autojump_threshold = 0

        self.session.request, clock.rate = instant, 0
        try:
            yield
        finally:
            self.session.request, clock.autojump_threshold = request, math.inf
            resume(clock)


@pytest.fixture
def starting_pair(tmp_path):
    @contextlib.asynccontextmanager
    async def connect(release="this"):
        authority = Authority(tmp_path)
        caller, peer = (
            conftest.Node(number, Certificates(authority, node_id(number)), max_frame_bytes=65536)
            for number in (1, 2)
        )
        peer.view.state = NodeState.STARTING
        if release != "this":
            peer.network._placeholders.clear()
        async with trio.open_nursery() as nursery:
            await caller.start(nursery)
            with pytest.MonkeyPatch.context() as patch:
                for feature in LACKED_FEATURES[release]:
                    patch.setattr(handshakes, feature, 0)
                await peer.start(nursery)
            await caller.network.reach(peer.address)
            yield Pair(caller, peer)
            nursery.cancel_scope.cancel()

    return connect


async def echo(node, body):
    return body


@pytest.mark.parametrize("release", ["this", "3012f1f5", "ca96932b"])
async def test_a_long_request_waits_until_the_peer_has_registered_its_handler(
    starting_pair, release
):
    body = {"text": os.urandom(100_000).hex()}
    async with starting_pair(release) as pair:
        pair.after_three_requests(lambda: pair.serves.register_handler("operation.call", echo))
        assert await pair.request("operation.call", body) == body
        assert pair.calls._fragments._pending == {}


@pytest.mark.parametrize(
    ("state", "why"),
    [
        (NodeState.STARTING, "node is starting"),
        (NodeState.STOPPING, "node is stopping"),
        (NodeState.DEGRADED, "component for vm.room"),
    ],
)
async def test_a_method_without_a_handler_is_never_unknown(starting_pair, state, why):
    async with starting_pair() as pair:
        pair.peer.view.state = state
        with pytest.raises(RequestFailedError) as refused:
            await pair.session.request("vm.room", b"{}", within=DEADLINE)
        assert refused.value.status == STATUS_STARTING
        assert why in refused.value.why


async def test_the_error_at_either_kind_of_deadline_says_that_the_peer_is_starting(
    starting_pair, steered_clock
):
    async with starting_pair() as pair:
        with pair.instant_responses(steered_clock):
            with pytest.raises(PeerStartingError, match="node is starting"):
                await pair.request("vm.room", within=1)
            with pytest.raises(PeerStartingError) as caught, trio.fail_after(1):
                await pair.request("vm.room")
        missing = missing_from_error(Node(pair.peer.id, "b"), caught.value)
        assert (missing.reason, missing.why) == ("unreachable", "the node is starting")
        assert not missing.refused


async def test_a_handler_whose_component_is_starting_is_called_again(starting_pair):
    calls = []

    async def restarting(node, body):
        calls.append(body)
        if len(calls) < 3:
            raise PeerStartingError("replication is starting")
        return {"calls": len(calls)}

    async with starting_pair() as pair:
        pair.serves.register_handler("replica.find", restarting)
        assert await pair.request("replica.find") == {"calls": 3}


async def test_a_handler_that_gave_up_on_a_third_node_does_not_run_twice(starting_pair):
    calls = []

    async def asks_a_third_node(node, body):
        calls.append(body)
        raise PeerStillStartingError("node-c is not ready")

    async with starting_pair() as pair:
        pair.serves.register_handler("vm.return", asks_a_third_node)
        with pytest.raises(VmUnavailableError, match="node-c"):
            await pair.request("vm.return")
        assert len(calls) == 1


@pytest.mark.parametrize(
    ("release", "method"),
    [
        ("this", "vm.of_a_later_release"),
        ("3012f1f5", "vm.of_a_later_release"),
        ("ca96932b", "pool.probe"),
        ("df844ba", "vm.room"),
    ],
)
async def test_a_method_that_the_stated_release_lacks_is_unknown(starting_pair, release, method):
    async with starting_pair(release) as pair:
        with pytest.raises(UnknownRequestError):
            await pair.request(method)


@pytest.mark.parametrize("release", ["this", "3012f1f5"])
async def test_a_starting_peer_is_not_taken_for_spec_version_1(
    starting_pair, release, steered_clock
):
    async with starting_pair(release) as pair:
        node = Node(pair.peer.id, "b")
        with (
            pair.instant_responses(steered_clock),
            pytest.raises(PeerStartingError),
            trio.fail_after(1),
        ):
            await check_spec_supported(pair.calls, node, PROTECTED_VM, "cannot replicate")
        pair.after_three_requests(lambda: serve_spec_version(pair.serves))
        await check_spec_supported(pair.calls, node, PROTECTED_VM, "cannot replicate")


async def test_release_ca96932b_has_spec_version_1(starting_pair):
    async with starting_pair("ca96932b") as pair:
        with pytest.raises(SpecUnsupportedError):
            await check_spec_supported(
                pair.calls, Node(pair.peer.id, "b"), PROTECTED_VM, "cannot replicate"
            )
