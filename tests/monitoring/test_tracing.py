from __future__ import annotations

from collections.abc import Iterator

import pytest

from novacron import observe
from novacron.config.schema import MonitoringSettings
from novacron.log import spans
from novacron.log.redaction import register_secret
from novacron.monitoring.tracing import MAX_BATCH_SPANS, SpanExporter
from novacron.protocol.codes import FEATURE_REQUESTS, FEATURE_TRACES
from tests.api.stand_ins import IdentityStandIn
from tests.monitoring.servers import Inbox, attributes
from tests.network.test_session import two_sessions
from tests.waiting import DEADLINE

TRACE, PARENT = "ab" * 16, "cd" * 8


@pytest.fixture
def ended() -> Iterator[list[spans.Span]]:
    found: list[spans.Span] = []
    spans.set_sink(found.append)
    yield found
    spans.set_sink(None)


def test_no_span_is_made_without_an_endpoint() -> None:
    assert spans.begin("call") is None


def test_what_outlives_a_span_is_no_part_of_its_trace(ended: list[spans.Span]) -> None:
    with spans.begin("call") as call:
        later = spans.context_with(call)
        assert later.run(spans.child_span, "request").parent_id == call.id
    assert later.run(spans.child_span, "heartbeat") is spans.UNTRACED


@pytest.mark.parametrize(
    ("header", "recorded"),
    [
        (f"00-{TRACE}-{PARENT}-01", 2),
        (f"00-{TRACE}-{PARENT}-00", 0),
        (f"00-{'0' * 32}-{PARENT}-01", 0),
        (f"ff-{TRACE}-{PARENT}-01", 0),
        ("é", 0),
    ],
)
def test_a_valid_parent_decides_on_sampling(ended: list, header: str, recorded: int) -> None:
    spans.set_sink(ended.append, ratio=0.0)
    with (
        spans.begin("call", "server", spans.parse_traceparent(header.encode())),
        spans.child_span("request"),
    ):
        pass
    assert [span.trace_id.hex() for span in ended] == [TRACE] * recorded


async def test_spans_wait_for_a_collector_that_is_away_unless_it_rejects_them(ended: list) -> None:
    outcomes = observe.Counter("novacron_test_spans_total", "For a test.", ("outcome",))
    register_secret("secret-in-a-span")
    for _ in range(MAX_BATCH_SPANS + 1):
        span = spans.begin("file \udcff")
        span.set_attributes(size=1, share=0.5, whole=True)
        span.end("refused secret-in-a-span")
    with Inbox() as inbox:
        settings = MonitoringSettings(tracing={"endpoint": f"{inbox.url}/v1/traces/"})
        exporter = SpanExporter(settings, IdentityStandIn(), ended, outcomes)
        for inbox.status in (503, 200, 400, 401, 404, 500):
            spans.begin("more").end()
            await exporter.flush()
    assert outcomes.values == {("sent",): MAX_BATCH_SPANS + 3, ("dropped",): 4}
    assert len(inbox.spans) == MAX_BATCH_SPANS + 3
    _, first = inbox.spans[0]
    assert attributes(first) == {"novacron.size": 1, "novacron.share": 0.5, "novacron.whole": True}
    assert first.status.message.startswith("refused")
    assert "secret-in-a-span" not in first.status.message


@pytest.mark.parametrize(
    ("features", "method", "kinds"),
    [
        (FEATURE_REQUESTS | FEATURE_TRACES, "echo", ["server", "client", "internal"]),
        (FEATURE_REQUESTS | FEATURE_TRACES, "long" * 16, ["client", "internal"]),
        (FEATURE_REQUESTS, "echo", ["client", "internal"]),
    ],
)
async def test_a_peer_is_told_the_span_only_if_it_understands_that(
    ended: list, features: int, method: str, kinds: list[str]
) -> None:
    async def echo(session: object, body: bytes) -> bytes:
        return body

    async with two_sessions({method: echo}, optional=features) as (session, _):
        await session.request(method, b"outside of any trace", within=DEADLINE)
        with spans.begin("call"):
            assert await session.request(method, b"body", within=DEADLINE) == b"body"
    assert [span.kind for span in ended] == kinds
    assert [span.parent_id for span in ended[:-1]] == [span.id for span in ended[1:]]
