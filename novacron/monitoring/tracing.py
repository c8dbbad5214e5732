"""Exports spans by OTLP over HTTP. Imported after READY, and only if configured."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

import trio
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.trace.v1.trace_pb2 import Status

from novacron import __version__, observe
from novacron.component import JsonObject
from novacron.config.schema import MonitoringSettings
from novacron.environment import Identity
from novacron.errors import NovaCronError
from novacron.log.redaction import mask
from novacron.log.spans import Span, Value
from novacron.monitoring.delivery import Endpoint, RejectedError
from novacron.pacing.retry import backoff_delay

log = logging.getLogger("novacron.tracing")

EXPORT_INTERVAL_SECONDS = 1.0
MAX_BACKOFF_SECONDS = 30.0
RETRYABLE_STATUSES = (429, 502, 503, 504)  # the only HTTP statuses after which OTLP allows a retry
MAX_BATCH_SPANS = 512
MAX_TEXT_CHARS = 512


class SpanExporter:
    """Sends and removes the spans in *waiting*, oldest first, counting them in *outcomes*."""

    def __init__(
        self,
        settings: MonitoringSettings,
        identity: Identity,
        waiting: list[Span],
        outcomes: observe.Counter,
    ) -> None:
        tracing = settings.tracing
        assert tracing.endpoint is not None
        self._endpoint = Endpoint(
            tracing.endpoint,
            "monitoring.tracing.endpoint",
            tracing.endpoint_authorization,
            settings.ca_certificate,
            "/v1/traces",
            retries=lambda status: status in RETRYABLE_STATUSES,
            proxy=settings.proxy,
        )
        self._resource = {
            "service.name": "novacron",
            "service.version": __version__,
            "service.instance.id": identity.node_id,
            "host.name": identity.node_name,
        }
        self._waiting = waiting
        self._outcomes = outcomes
        self._lock = trio.Lock()
        self.failure = ""  # why the last delivery failed

    async def run(self) -> None:
        """Export the queued spans periodically, backing off after failures."""
        failures = 0
        while True:
            await self.flush()
            failures, pause = failures + 1 if self.failure else 0, EXPORT_INTERVAL_SECONDS
            if failures:
                pause = backoff_delay(failures, 2 * EXPORT_INTERVAL_SECONDS, MAX_BACKOFF_SECONDS)
            await trio.sleep(pause)

    async def flush(self) -> None:
        """Send the queued spans to the collector in batches."""
        async with self._lock:
            # Only the spans queued so far: a busy node would otherwise send them one by one.
            for _ in range(0, len(self._waiting), MAX_BATCH_SPANS):
                batch, outcome = self._waiting[:MAX_BATCH_SPANS], "sent"
                body = await trio.to_thread.run_sync(
                    _encode_otlp_export_request, batch, self._resource
                )
                try:
                    await self._endpoint.post(body, "application/x-protobuf")
                    self.failure = ""
                except NovaCronError as exc:
                    if str(exc) != self.failure:
                        log.warning("cannot deliver trace spans: %s", exc)
                    self.failure, outcome = str(exc), "dropped"
                    if not isinstance(exc, RejectedError):
                        return
                del self._waiting[: len(batch)]
                self._outcomes.inc(outcome, by=len(batch))


def trace_boot(report: JsonObject, seconds: float) -> None:
    """Record the spans of a boot from its report, since tracing was not yet running."""
    boot = Span("boot", b"")
    boot.sampled, boot.started_at = True, report["started"]
    boot.set_attributes(boot_id=report["boot_id"])

    def record_boot_step_span(name: str, parent: Span, step: JsonObject) -> Span:
        span = Span(name, parent.context)
        span.started_at = boot.started_at + step["start"]
        error = step["error"]["what"] if step.get("error") else ""
        span.end(error, boot.started_at + (seconds if step["end"] is None else step["end"]))
        return span

    steps = (*report["prelude"], *report["phases"])
    phases = {
        step["name"]: record_boot_step_span(f"boot {step['name']}", boot, step) for step in steps
    }
    for component in report["components"]:
        for attempt in component["attempts"]:
            record_boot_step_span(f"start {component['name']}", phases[component["phase"]], attempt)
    boot.end(at=boot.started_at + seconds)


def _encode_otlp_export_request(batch: Sequence[Span], resource: Mapping[str, Value]) -> bytes:
    request = ExportTraceServiceRequest()
    of_node = request.resource_spans.add(resource={"attributes": _encode_otlp_attributes(resource)})
    encoded = of_node.scope_spans.add(scope={"name": "novacron", "version": __version__}).spans
    for span in batch:
        assert span.ended_at is not None
        failed = Status(
            code=Status.STATUS_CODE_ERROR, message=_mask_secrets_and_truncate(span.error)
        )
        encoded.add(
            trace_id=span.trace_id,
            span_id=span.id,
            parent_span_id=span.parent_id,
            name=_mask_secrets_and_truncate(span.name),
            kind=f"SPAN_KIND_{span.kind.upper()}",
            start_time_unix_nano=int(span.started_at * 1e9),
            end_time_unix_nano=int(span.ended_at * 1e9),
            attributes=_encode_otlp_attributes(span.attributes),
            status=failed if span.error else None,
        )
    return bytes(request.SerializeToString())


def _encode_otlp_attributes(values: Mapping[str, Value]) -> list[KeyValue]:
    return [KeyValue(key=key, value=_encode_otlp_value(value)) for key, value in values.items()]


def _encode_otlp_value(value: Value) -> AnyValue:
    if isinstance(value, str):
        return AnyValue(string_value=_mask_secrets_and_truncate(value))
    if isinstance(value, bool):
        return AnyValue(bool_value=value)
    if isinstance(value, int) and value.bit_length() < 64:
        return AnyValue(int_value=value)
    return AnyValue(double_value=value)


def _mask_secrets_and_truncate(text: str) -> str:
    # A file's name need not be UTF-8, which protobuf demands.
    return mask(text)[:MAX_TEXT_CHARS].encode(errors="backslashreplace").decode()
