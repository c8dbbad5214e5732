"""The component that serves ``/metrics`` and, after READY, sends traces and alerts."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, ClassVar

import trio

from novacron import observe
from novacron.cluster.state.component import StateComponent
from novacron.component import (
    HEALTHY,
    Criticality,
    FileChange,
    Health,
    HealthDepth,
    HealthState,
    JsonObject,
    NodeState,
    NodeView,
    ObservableComponent,
    Phase,
    ReloadableComponent,
)
from novacron.config.schema import MonitoringSettings
from novacron.data_directory import DataDirectory
from novacron.environment import Identity
from novacron.environment.ports import Listener, open_listening
from novacron.http import HttpLimits, HttpServer
from novacron.http.asgi import Receive, Scope, Send, find_header, respond, respond_problem
from novacron.log import spans
from novacron.monitoring.series import Series, snapshot
from novacron.network import Network
from novacron.orchestration.frame.peer_access import PeerAccess
from novacron.orchestration.frame.peer_routes import serve_on_demand
from novacron.orchestration.frame.peers import PeerStartingError
from novacron.pacing.retry import seconds_to_tick

if TYPE_CHECKING:
    from novacron.monitoring.alerts.notifiers import ActiveAlerts
    from novacron.monitoring.alerts.rules import RuleSet
    from novacron.monitoring.alerts.service import Alerting
    from novacron.monitoring.tracing import SpanExporter
    from novacron.orchestration.frame.peers import Peers
    from novacron.orchestration.frame.setting_trials import SettingTrials

log = logging.getLogger("novacron.monitoring")

LAG_INTERVAL_SECONDS = 1.0  # catches a stall within a scrape interval, yet is free for an idle node
SCRAPE_TIMEOUT_SECONDS = 10.0  # Prometheus's default scrape_timeout
MAX_CONNECTIONS = 64  # a few Prometheus servers and a person with curl
MAX_WAITING_SPANS = 8192  # queued while the collector is unavailable; later ones are dropped
FINAL_FLUSH_SECONDS = 2.0
READY_POLL_SECONDS = 0.1

_spans = observe.Counter(
    "novacron_trace_spans_total",
    "Spans for the collector, by outcome: sent, dropped.",
    ("outcome",),
)
_lag = observe.Gauge(
    "novacron_trio_loop_lag_seconds", "Latest event loop lag: how late a sleeping task was woken."
)
_lag_spread = observe.Histogram(
    "novacron_trio_loop_lag_distribution_seconds", "Event loop lag, sampled each second."
)
_scrape_seconds = observe.Gauge(
    "novacron_metrics_scrape_seconds", "Duration of the previous scrape."
)


class Monitoring(ReloadableComponent, ObservableComponent):
    """Serves the node's metrics as Prometheus text and OpenMetrics, also during a drain.

    There is no authentication: it binds to loopback by default and exposes no secrets.
    """

    name: ClassVar[str] = "monitoring"
    phase: ClassVar[Phase] = Phase.SERVICES
    criticality: ClassVar[Criticality] = Criticality.WARNING
    reloadable_keys: ClassVar[frozenset[str]] = frozenset(
        {"monitoring.alerts.rule_files", "monitoring.alerts.ignore"}
    )
    file_keys: ClassVar[Sequence[str]] = ("monitoring.alerts.rule_files",)

    def __init__(
        self,
        network: Network,
        settings: MonitoringSettings,
        node: NodeView,
        identity: Identity,
        data: DataDirectory,
        state: StateComponent | None = None,
        access: PeerAccess | None = None,
    ) -> None:
        self._access = access
        self._peers: Peers | None = None
        self._trials: SettingTrials | None = None
        self._state = state
        self._data = data
        self._identity = identity
        self._settings = settings
        self._node = node
        self._server: HttpServer | None = None
        self._port = 0
        self._scrapes = 0
        self._rendering = trio.Semaphore(1)
        self._spans: list[spans.Span] = []
        self._exporter: SpanExporter | None = None
        self._alerting: Alerting | None = None
        self._rule_set: RuleSet | None = None  # None until read; kept while the component is down
        self._edit_unreported = False
        """Set if a key change already reloaded the files, so that :meth:`reread` reports it."""
        self._reading_rules = trio.Lock()
        self._alerts_requested = trio.Event()
        self._alerts_loaded = trio.Event()

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start serving metrics. Raises the errors of :func:`open_listening`."""
        settings = self._settings
        listener = await open_listening(
            Listener("monitoring", settings.listen_address, settings.port), previous_port=self._port
        )
        self._port = listener.port
        self._server = HttpServer(
            "metrics", self._handle_http_request, HttpLimits(max_connections=MAX_CONNECTIONS)
        )
        address = listener.address
        await nursery.start(self._server.serve, listener)
        nursery.start_soon(self._measure_event_loop_lag)
        self._node.publish_address("metrics", address)
        if self._access is not None and self._access.available:
            self._peers = serve_on_demand(self._access.peers, ["alert.try"], self._prepare_trial)
            self._access.peers.register_handler("alert.active", self._serve_active_alerts)
            self._trials = None
        if settings.tracing.endpoint:
            spans.set_sink(self._queue_span_for_export, settings.tracing.sample_ratio)
            nursery.start_soon(self._export_spans)
        if settings.alerts.enabled:
            nursery.start_soon(self._load_and_run_alerting)

    async def alerting(self) -> Alerting | None:
        """Return the alerting service once it is loaded, or None if alerts are disabled."""
        if self._server is None or not self._settings.alerts.enabled:
            return None
        self._alerts_requested.set()
        await self._alerts_loaded.wait()
        return self._alerting

    async def try_receiver(self, name: str) -> list[str]:
        """Return warnings about the nodes that cannot reach an alert receiver of the cluster."""
        if self._access is None or (trials := await self._load_trials()) is None:
            return []
        return await trials.run(name, f"alert receiver {name}", self._access.own)

    async def _serve_active_alerts(self, node: str, body: JsonObject) -> JsonObject:
        self._refuse_while_starting()
        # The node that asks must not rely on one that evaluates no rules.
        if self._alerting is None or self._server is None:
            return {}
        return (await self._alerting.report()).model_dump(mode="json")

    async def _ask_peers_for_alerts(self) -> Mapping[str, ActiveAlerts]:
        from novacron.monitoring.alerts.notifiers import ask_peers

        return {} if self._peers is None else await ask_peers(self._peers)

    def _refuse_while_starting(self) -> None:
        if self._node.state is NodeState.STARTING:
            raise PeerStartingError(f"{self._identity.node_name} is starting")

    async def _prepare_trial(self) -> None:
        self._refuse_while_starting()
        await self._load_trials()

    async def _load_trials(self) -> SettingTrials | None:
        await trio.to_thread.run_sync(import_module, "novacron.monitoring.alerts.trials")
        from novacron.monitoring.alerts.trials import receiver_trials

        if self._trials is None and self._peers is not None:
            node = self._identity.node_name
            self._trials = receiver_trials(self._peers, self._state, self._settings, node)
        return self._trials

    def firing_alerts(self) -> list[tuple[str, str, str]]:
        """Return the name, severity and summary of each firing alert, without waiting."""
        return [] if self._alerting is None else self._alerting.firing()

    async def reload(self, settings: MonitoringSettings) -> None:
        """Apply changed alert rule settings. Raises RulesRejectedError."""
        if settings.alerts.enabled and settings != self._settings:
            self._edit_unreported |= await self._replace_rules(settings)
        self._settings = settings

    async def reread(self, key: str) -> FileChange:
        """Reread the alert rule files. Raises RulesRejectedError."""
        alerts = self._settings.alerts
        edited, self._edit_unreported = self._edit_unreported, False
        if alerts.enabled and alerts.rule_files:
            edited |= await self._replace_rules(self._settings)
        return FileChange(applied=[key] if edited else [])

    async def _replace_rules(self, settings: MonitoringSettings) -> bool:
        """Activate the alert rules of *settings*; return whether the files were edited."""
        await trio.to_thread.run_sync(import_module, "novacron.monitoring.alerts.rereading")
        from novacron.monitoring.alerts.rereading import reread_rules

        async with self._reading_rules:
            found, edited = await reread_rules(
                self._rule_set, self._settings.alerts, settings.alerts, self._node.started_at
            )
            if self._alerting is not None and not (
                self._rule_set and found.same_as(self._rule_set)
            ):
                await self._alerting.replace_rules(found)
            self._adopt_rules(found)
        return edited

    def _adopt_rules(self, found: RuleSet) -> None:
        """Store the new alert rules, and update the node's warnings about their problems."""
        known = self._rule_set.problems if self._rule_set else []
        for problem in known:
            if problem not in found.problems:
                self._node.withdraw_warning(problem)
        for problem in found.problems:
            if problem not in known:
                self._node.warn(problem)
                log.warning("%s", problem)
        self._rule_set = found

    async def health_check(self, depth: HealthDepth) -> Health:
        """Report whether the metrics listener is up."""
        if self._server is None:
            return Health(HealthState.UNHEALTHY, "the metrics listener is not up")
        return HEALTHY

    def statistics(self) -> Mapping[str, Any]:
        """Return the number of scrapes and of open connections."""
        server = self._server
        return {"scrapes": self._scrapes, "connections": server.connection_count if server else 0}

    async def shutdown(self) -> None:
        """Stop the metrics server and flush the queued trace spans."""
        if self._server is not None:
            self._server.abort()
            self._server = None
        spans.set_sink(None)
        if self._exporter is not None:
            with trio.move_on_after(FINAL_FLUSH_SECONDS):
                await self._exporter.flush()

    async def _wait_until_ready(self) -> float:
        """Wait for READY, which imports would delay, and return the boot time in seconds."""
        while (seconds := self._node.ready_seconds) is None:  # noqa: ASYNC110
            await trio.sleep(READY_POLL_SECONDS)
        return seconds

    def _queue_span_for_export(self, span: spans.Span) -> None:
        if len(self._spans) < MAX_WAITING_SPANS:
            self._spans.append(span)
        else:
            _spans.inc("dropped")

    async def _export_spans(self) -> None:
        """Wait until the node is ready, then send trace spans to the collector forever."""
        seconds = await self._wait_until_ready()
        if self._exporter is None:
            await trio.to_thread.run_sync(import_module, "novacron.monitoring.tracing")
            from novacron.monitoring.tracing import SpanExporter, trace_boot

            self._exporter = SpanExporter(self._settings, self._identity, self._spans, _spans)
            trace_boot(self._node.report(), seconds)
        await self._exporter.run()

    async def _load_and_run_alerting(self) -> None:
        if not self._settings.alerts.rule_files:
            # Defer the work past startup, unless custom rule files need checking at once.
            with trio.move_on_after(self._settings.alerts.interval):
                await self._alerts_requested.wait()
        await self._wait_until_ready()
        if self._alerting is None:
            found = await trio.to_thread.run_sync(self._read_alert_rules)
            async with self._reading_rules:
                self._adopt_rules(self._rule_set or found)  # A reload may have read newer ones.
                self._alerting = await trio.to_thread.run_sync(self._create_alerting_service)
            self._alerts_loaded.set()
        await self._alerting.run()

    def _read_alert_rules(self) -> RuleSet:
        from novacron.monitoring.alerts.rules import load

        alerts = self._settings.alerts
        return self._rule_set or load(alerts.rule_files, alerts.ignore)

    def _create_alerting_service(self) -> Alerting:
        from novacron.monitoring.alerts.service import Alerting
        from novacron.orchestration.frame.cluster_records import ClusterRecords

        name = self._identity.node_name
        return Alerting(
            self._settings,
            name,
            self._node.started_at,
            lambda: snapshot(self._node),
            self._data.alerts,
            self._rule_set,
            cluster=ClusterRecords(self._state),
            ask_peers=self._ask_peers_for_alerts,
        )

    async def _measure_event_loop_lag(self) -> None:
        while True:
            now = trio.current_time()
            due = now + seconds_to_tick(now, LAG_INTERVAL_SECONDS)
            await trio.sleep_until(due)
            late = trio.current_time() - due
            _lag.set(late)
            _lag_spread.observe(late)

    async def _handle_http_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] != "/metrics":
            await respond_problem(
                send,
                404,
                "Not Found",
                "metrics are at /metrics",
                code="monitoring.no_route",
                missing="route",
            )
        elif scope["method"] not in ("GET", "HEAD"):
            await respond_problem(
                send,
                405,
                "Method Not Allowed",
                "use GET to read the metrics",
                code="monitoring.method",
                headers=[(b"allow", b"GET, HEAD")],
            )
        else:
            await self._serve_metrics_scrape(scope, send)

    async def _serve_metrics_scrape(self, scope: Scope, send: Send) -> None:
        accept = (find_header(scope["headers"], b"accept") or b"").decode("latin-1")
        started = trio.current_time()
        with trio.move_on_after(SCRAPE_TIMEOUT_SECONDS) as deadline:
            # One at a time: scrapes that pile up would take all worker threads from the node.
            async with self._rendering:
                text, content_type = await trio.to_thread.run_sync(
                    _render_prometheus_metrics, snapshot(self._node), accept, abandon_on_cancel=True
                )
        if deadline.cancelled_caught:
            await respond_problem(
                send,
                503,
                "Service Unavailable",
                "rendering the metrics timed out",
                code="monitoring.deadline",
                headers=[(b"retry-after", b"1")],
            )
            return
        self._scrapes += 1
        _scrape_seconds.set(trio.current_time() - started)
        await respond(send, 200, text, content_type.encode("latin-1"))


def _render_prometheus_metrics(series: list[Series], accept: str) -> tuple[bytes, str]:
    from novacron.monitoring.exposition import render

    return render(series, accept)
