"""The component that serves the REST API. It reports ready only once it is listening."""

from __future__ import annotations

import functools
import ssl
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, ClassVar

import trio

from novacron.api.gate import ApiGate
from novacron.api.operations.operation import Services
from novacron.api.rest.probes import Frontend
from novacron.api.rest.router import Router
from novacron.cache import Cache
from novacron.cluster.state.component import StateComponent
from novacron.cluster.trust.component import ClusterTrust
from novacron.component import (
    Component,
    Criticality,
    FileChange,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    ObservableComponent,
    Phase,
    ReloadableComponent,
)
from novacron.config.component import Configuration
from novacron.config.schema import ApiSettings
from novacron.data_directory import DataDirectory
from novacron.database import Database
from novacron.dwcp import Dwcp
from novacron.environment import Environment, Identity, Resources
from novacron.environment.ports import Listener, has_only_second_address, open_listening
from novacron.http import HttpLimits, HttpServer
from novacron.monitoring import Monitoring
from novacron.network import Network
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.peer_routes import serve_on_demand
from novacron.orchestration.frame.peers import Peers, PeerStartingError
from novacron.pacing.rates import Buckets
from novacron.parsing.address import host_of, is_loopback, split_address
from novacron.security import Security

if TYPE_CHECKING:
    from novacron.api.logins.wiring import LoginServices
    from novacron.cluster.tokens.component import ClusterTokens
    from novacron.http.client_hello import ClientHello
    from novacron.http.reverse_proxy import ReverseProxy
    from novacron.network.session import PeerSession
    from novacron.security import Principal
    from novacron.security.pki.api_certificate import ApiCertificate

FORWARDED_CALLS = ("operation.call", "operation.stream", "operation.once", "operation.attempt")
TOKEN_CALLS = ("tokens.list", "tokens.revoke")
RELAYED_CALL = "login.relay"
MAX_STREAMS_PER_CONNECTION = 100
PROBE_TIMEOUT_SECONDS = 0.5  # For the deep health check's connection; half of its time limit.


class Api(ReloadableComponent, ObservableComponent):
    """Serves REST under ``/api/v1``, and the probes ``/livez``, ``/readyz`` and ``/startupz``."""

    name: ClassVar[str] = "api"
    phase: ClassVar[Phase] = Phase.SERVICES
    criticality: ClassVar[Criticality] = Criticality.CRITICAL
    reloadable_keys: ClassVar[frozenset[str]] = frozenset(
        {
            "api.rate_limit",
            "api.rate_burst",
            "api.shutdown_delay",
            "api.trusted_proxies",
            "api.path_prefix",
            "api.certificate",
            "api.certificate_key",
        }
    )
    # The certificate is read together with its key.
    file_keys: ClassVar[Sequence[str]] = ("api.certificate",)

    def __init__(
        self,
        security: Security,
        database: Database,
        cache: Cache | None,
        network: Network | None,
        trust: ClusterTrust | None,
        dwcp: Dwcp | None,
        environment: Environment,
        resources: Resources | None,
        identity: Identity,
        configuration: Configuration,
        settings: ApiSettings,
        directory: DataDirectory,
        node: NodeView,
        orchestration: Orchestration | None,
        state: StateComponent | None,
        monitoring: Monitoring | None,
    ) -> None:
        self._security = security
        self._settings = settings
        self._node = node
        self._services = Services(
            node=node,
            identity=identity,
            security=security,
            database=database,
            cache=cache,
            network=network,
            trust=trust,
            dwcp=dwcp,
            environment=environment,
            configuration=configuration,
            directory=directory,
            api=self,
            cluster_tokens=_build_cluster_token_store(database, cache, configuration),
            orchestration=orchestration,
            state=state,
            monitoring=monitoring,
            resources=resources,
            logins=functools.cache(self._build_logins),
        )
        self._buckets = Buckets(settings.rate_limit, settings.rate_burst)
        self._gate: ApiGate
        self._front: Frontend | None = None
        self._server: HttpServer | None = None
        self._nursery: trio.Nursery | None = None
        self._certificate: ApiCertificate | None = None
        self._address = ""
        self._port = 0
        self._rechecks = trio.CancelScope()

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Bind the API listener and start serving.

        Raises:
          PortTakenError, PortDeniedError, AddressUnavailableError, AddressInvalidError: see
            :func:`~novacron.environment.ports.open_listening`.
          PolicyError: an operation declares no role; the release is broken.
        """
        self._nursery = nursery
        await self._use_certificate(self._build_certificate(self._settings))
        settings = self._settings
        tls = self._server_tls_context()
        listener = await open_listening(
            Listener("api", settings.listen_address, settings.port, self._second_address),
            previous_port=self._port,
        )
        self._port = listener.port
        self._address = listener.address
        gate = ApiGate(
            Router(self._services),
            self._services,
            self._buckets,
            max_request_bytes=settings.max_request_bytes,
            request_timeout=settings.hang_timeout("request_timeout"),
        )
        self._gate = gate
        self._serve_forwarded_calls()
        if network := self._services.network:
            # The component may be restarted while the node runs.
            network.remove_handler(RELAYED_CALL)
            network.register_handler(RELAYED_CALL, self._serve_relayed_call)
        front = self._front = Frontend(self._node, gate)
        front.reverse_proxy = reverse_proxy_from_settings(self._settings)
        limits = HttpLimits(
            max_connections=settings.max_connections, max_streams=MAX_STREAMS_PER_CONNECTION
        )
        self._server = HttpServer("api", front, limits, tls)
        self._server.choose_tls = self._choose_tls if self._certificate else None
        await nursery.start(self._server.serve, listener)
        self._node.publish_address("rest", self._address)
        self._rechecks = trio.CancelScope()
        nursery.start_soon(self._recheck_directory, self._rechecks)

    async def dependency_changed(self, dependency: Component) -> None:
        if dependency is self._services.orchestration:
            self._serve_forwarded_calls()

    def _build_logins(self) -> LoginServices:
        from novacron.api.logins.wiring import LoginServices

        services = self._services
        return LoginServices(
            services.state, services.network, services.configuration, self._security
        )

    async def _recheck_directory(self, scope: trio.CancelScope) -> None:
        with scope:
            if (state := self._services.state) is not None:
                await state.wait_started()
                module = await trio.to_thread.run_sync(
                    import_module, "novacron.api.directory_timer"
                )
                await module.recheck_forever(state, self._services.use_logins)

    async def _serve_relayed_call(self, session: PeerSession, body: bytes) -> bytes:
        from novacron.api.relayed import serve_relayed

        accounts = self._services.use_logins().accounts
        return await serve_relayed(self._gate, accounts, session.node_id, body)

    async def _serve_own_call(
        self, principal: Principal, name: str, fields: Mapping[str, object], node: str
    ) -> object:
        from novacron.api.own_calls import call_operation

        return await call_operation(self._gate, self._security.audit, principal, name, fields, node)

    def _serve_forwarded_calls(self) -> None:
        """Accept the calls of peers and of the node's tasks; their code is loaded for the first one."""
        orchestration, gate = self._services.orchestration, self._gate
        if orchestration is None or not orchestration.available:
            return
        orchestration.hooks.call_operation.provide(self._serve_own_call)

        @functools.cache
        def load() -> None:
            from novacron.api.forwarded import ForwardedCalls
            from novacron.api.operations.created_tokens import serve_node_tokens

            serve_node_tokens(peers, self._security)
            router = gate.router
            calls = ForwardedCalls(router.operations, gate.streams, self._security.audit, peers)
            calls.serve_keyed_calls(lambda: router.repeats)

        async def prepare() -> None:
            if not orchestration.is_open:
                raise PeerStartingError(f"{orchestration.context.own.name} is starting")
            load()

        methods = (*FORWARDED_CALLS, *TOKEN_CALLS)
        peers: Peers = serve_on_demand(orchestration.context.peers, methods, prepare)

    async def reload(self, settings: ApiSettings) -> None:
        """Apply changed rate limits, shutdown delay, reverse proxy settings and certificate.

        Raises:
          CertificateError: The newly named files are unusable; nothing was changed.
        """
        before = self._settings.certificate, self._settings.certificate_key
        if self._nursery and before != (settings.certificate, settings.certificate_key):
            if certificate := self._build_certificate(settings):
                await certificate.load()
            await self._use_certificate(certificate)
        self._settings = settings
        self._buckets.set_limits(settings.rate_limit, settings.rate_burst)
        if self._front is not None:
            self._front.reverse_proxy = reverse_proxy_from_settings(settings)

    async def reread(self, key: str) -> FileChange:
        """Load a renewed certificate now. Raises CertificateError, and keeps the previous one."""
        changed = self._certificate is not None and await self._certificate.refresh()
        return FileChange(applied=[key] if changed else [])

    async def health_check(self, depth: HealthDepth) -> Health:
        """Check that the API is listening; a deep check also connects to its port."""
        if self._front is None:
            return Health(HealthState.UNHEALTHY, "the API listener is not running")
        return (
            Health(HealthState.HEALTHY)
            if depth is HealthDepth.SHALLOW
            else await self._check_listener_accepts_connections()
        )

    def statistics(self) -> Mapping[str, Any]:
        """Return the listen address, TLS status, and counts of connections and callers."""
        return {
            "address": self._address,
            "tls": self._uses_tls,
            "connections": self._server.connection_count if self._server else 0,
            "callers": len(self._buckets),
        }

    async def drain(self) -> None:
        """Fail the readiness probe, wait the shutdown delay, then let open requests finish."""
        if self._front is not None:
            self._front.draining = True
            await trio.sleep(self._settings.shutdown_delay)
        if self._server is not None:
            await self._server.drain()

    async def shutdown(self) -> None:
        """Stop the HTTP server and abort its remaining connections."""
        self._rechecks.cancel()
        if self._server is not None:
            self._server.abort()
        self._server = self._front = self._nursery = None
        await self._use_certificate(None)

    @property
    def _uses_tls(self) -> bool:
        if self._settings.tls == "auto":
            return not is_loopback(self._settings.listen_address)
        return self._settings.tls == "on"

    def _server_tls_context(self) -> ssl.SSLContext | None:
        if not self._uses_tls:
            return None
        # Use the certificates' own context, so that a renewal takes effect without a restart.
        context = self._security.certificates.api_context()
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return context

    def _build_certificate(self, settings: ApiSettings) -> ApiCertificate | None:
        if not (settings.certificate or settings.certificate_key):
            return None
        from novacron.security.pki.api_certificate import ApiCertificate

        security = self._security
        return ApiCertificate(
            settings, security.certificates, self._node, security.now, has_tls=self._uses_tls
        )

    async def _use_certificate(self, certificate: ApiCertificate | None) -> None:
        """Serve the operator's *certificate*, or none, from the next connection on."""
        if self._certificate is not None:
            self._certificate.close()
        self._certificate = self._security.api_certificate = certificate
        if self._server is not None:
            self._server.choose_tls = self._choose_tls if certificate else None
        if certificate is not None and self._nursery is not None:
            await certificate.start(self._nursery)

    def _choose_tls(self, hello: ClientHello) -> ssl.SSLContext | None:
        if self._certificate is None:
            return None
        # The command line of every release begins like this. Browsers, curl and gRPC offer ALPN,
        # and `openssl s_client` offers TLS 1.2.
        is_command_line = hello.offers_only_tls_1_3 and not hello.offers_alpn
        return self._certificate.context_for(hello.server_name, is_command_line=is_command_line)

    @property
    def _second_address(self) -> str | None:
        return self._services.configuration.loaded.settings.network.second_address

    async def _check_listener_accepts_connections(self) -> Health:
        if has_only_second_address(host := host_of(self._address), self._second_address):
            # Not unhealthy: a restart would not bring the address back, and the VMs need no API.
            return Health(HealthState.DEGRADED, f"the host lacks the API's address {host}")
        with trio.move_on_after(PROBE_TIMEOUT_SECONDS):
            try:
                stream = await trio.open_tcp_stream(*split_address(self._address))
            except OSError:
                return Health(HealthState.UNHEALTHY, f"cannot connect to {self._address}")
            await stream.aclose()
            return Health(HealthState.HEALTHY)
        # A closed port refuses immediately, so this is a full backlog or a starved node.
        return Health(HealthState.DEGRADED, f"connections to {self._address} are slow")


def reverse_proxy_from_settings(settings: ApiSettings) -> ReverseProxy | None:
    """Return the API's trusted HTTP reverse proxies and path prefix, or None if neither is set."""
    if not (settings.trusted_proxies or settings.path_prefix):
        return None
    from novacron.http.reverse_proxy import ReverseProxy

    return ReverseProxy(settings.trusted_proxies, settings.path_prefix)


def _build_cluster_token_store(
    database: Database, cache: Cache | None, configuration: Configuration
) -> ClusterTokens | None:
    settings = configuration.loaded.settings
    if settings.database.engine != "postgresql":
        return None
    from novacron.cluster.tokens.component import ClusterTokens

    return ClusterTokens(
        database, cache.store if cache else None, settings.security.cluster_token_seconds
    )
