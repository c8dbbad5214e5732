"""Calling many nodes at once."""

import trio

from novacron.errors import NetworkError
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, ask_each
from novacron.vm.errors import VmConflictError
from tests.orchestration.twins import Switchboard

PING = PeerCall("test.ping", Empty, Empty)


async def test_one_nodes_refusal_does_not_end_the_calls_to_the_others():
    a, b, c = map(Switchboard().node, "abc")
    refused = trio.Event()

    async def respond_last(node, request):
        await refused.wait()
        return Empty()

    async def refuse(node, request):
        refused.set()
        raise VmConflictError("busy")

    PING.serve(b, respond_last)
    PING.serve(c, refuse)
    responses, failures = await PING.call_each(a, ["b", "c"], Empty())
    assert responses == {"b": Empty()}
    assert {node: error.code for node, error in failures.items()} == {"c": VmConflictError.code}


async def test_a_node_that_exceeds_the_limit_fails_alone(autojump_clock):
    results, failures = await ask_each([1, 9], trio.sleep, limit_seconds=5)
    assert results == {1: None}
    assert {node: type(error) for node, error in failures.items()} == {9: NetworkError}
