"""What no gRPC client library sends."""

import pytest
import trio

from novacron.api.errors import DeadlineError, UnsupportedEncodingError
from novacron.api.grpc.exchange import GrpcExchange


async def test_an_unknown_compression_is_unimplemented_and_the_known_ones_are_named():
    sent = []

    async def receive():
        return {"type": "http.request", "body": b"\1\0\0\0\1x", "more_body": False}

    async def send(message):
        sent.append(message)

    scope = {"headers": [(b"grpc-encoding", b"snappy")], "state": {"wanted": trio.CancelScope()}}
    exchange = GrpcExchange(None, scope, receive, send)
    with pytest.raises(UnsupportedEncodingError) as raised:
        await exchange.receive(100)
    exchange.set_status_from_error(raised.value)
    await exchange.finish(changes=False)
    headers = dict(sent[0]["headers"])
    assert (headers[b"grpc-status"], b"gzip" in headers[b"grpc-accept-encoding"]) == (b"12", True)


@pytest.mark.parametrize(("changes", "pushback"), [(True, b"-1"), (False, None)])
async def test_a_change_of_unknown_outcome_forbids_retries(changes, pushback):
    sent = []

    async def send(message):
        sent.append(message)

    exchange = GrpcExchange(
        None, {"headers": [], "state": {"wanted": trio.CancelScope()}}, None, send
    )
    exchange.set_status_from_error(DeadlineError("the call took too long"))
    await exchange.finish(changes=changes)
    assert dict(sent[0]["headers"]).get(b"grpc-retry-pushback-ms") == pushback
