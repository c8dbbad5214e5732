"""Every configuration key: its type, default, limits and meaning.

Each section is one frozen model. Components take them in their constructors, and ``config schema``,
``configs/default.yaml`` and ``docs/reference/configuration.md`` are generated from them.

Every boot imports this module, so it is optimised for import time: annotations are objects rather
than strings, validators are built on first use (``defer_build``), and defaults are constructed
without validation (a test validates them).
"""

from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

from novacron.config.cache import CacheSettings as CacheSettings
from novacron.config.cache import RedisSettings as RedisSettings
from novacron.config.database import DatabaseSettings as DatabaseSettings
from novacron.config.database import PostgresqlSettings as PostgresqlSettings
from novacron.config.dwcp import AcpSettings as AcpSettings
from novacron.config.dwcp import AcpWeights as AcpWeights
from novacron.config.dwcp import AmstSettings as AmstSettings
from novacron.config.dwcp import DetectionSettings as DetectionSettings
from novacron.config.dwcp import DwcpSettings as DwcpSettings
from novacron.config.dwcp import HdeSettings as HdeSettings
from novacron.config.section import (
    REFERENCE,
    RELOADABLE,
    Bytes,
    ComponentClass,
    FilePath,
    Fraction,
    Port,
    Seconds,
    Size,
)
from novacron.config.section import Section as Section
from novacron.config.security import SecuritySettings as SecuritySettings
from novacron.config.vm import OrchestrationSettings as OrchestrationSettings
from novacron.config.vm import VmSettings as VmSettings


class SystemSettings(Section):
    """The node's identity, data directory and logging."""

    node_id: str | None = Field(
        None,
        pattern=r"^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$",
        json_schema_extra={"accepted": "a UUID in lower case, or null"},
        description="Node UUID to adopt at the first boot. Later boots use the stored identity and reject a different UUID.",
    )
    name: str | None = Field(
        None,
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$",
        json_schema_extra={
            "accepted": "1 to 63 letters, digits, dots, hyphens and underscores, or null"
        },
        description="The node's name, by which it can be addressed. Unset: the host name.",
    )
    data_dir: FilePath | None = Field(
        None,
        description="Directory for all of the node's data. Unset: /var/lib/novacron for root, otherwise ${XDG_DATA_HOME:-~/.local/share}/novacron.",
    )
    log_level: Literal["debug", "info", "warning", "error"] = Field(
        "info", description="Minimum level that is logged.", json_schema_extra=RELOADABLE
    )
    log_format: Literal["auto", "console", "plain", "json"] = Field(
        "auto",
        description="Log format on standard error: console (live view), plain lines or JSON lines. auto: console on a terminal, otherwise plain.",
    )
    log_file: bool = Field(
        True, description="Also write JSON lines to log/novacron.log in the data directory."
    )
    log_file_bytes: Bytes = Field(
        16 * 1024 * 1024, ge=65536, description="Rotate the log file at this size, in bytes."
    )
    log_file_count: int = Field(5, ge=1, le=100, description="Number of rotated log files to keep.")


class RetrySettings(Section):
    """How a component's start is retried after a transient failure."""

    attempts: int = Field(4, ge=1, le=20, description="Total start attempts per component.")
    delay: Seconds = Field(1.0, description="Seconds before a component's start is first retried.")
    factor: float = Field(2.0, ge=1, le=10, description="Multiplier of each later retry delay.")
    max_delay: Seconds = Field(30.0, description="Maximum delay between start retries, in seconds.")
    jitter: Fraction = Field(0.1, description="Random variation of retry delays, as a fraction.")
    reset_after: Seconds = Field(
        60.0, description="Seconds of healthy operation after which the back-off is reset."
    )


class PhaseDeadlines(Section):
    """Deadlines of the boot phases, in seconds. Components still starting are then cancelled."""

    pre_init: Seconds = Field(10.0, description="Seconds allowed for the pre_init boot phase.")
    core: Seconds = Field(20.0, description="Seconds allowed for the core boot phase.")
    services: Seconds = Field(20.0, description="Seconds allowed for the services boot phase.")
    post_init: Seconds = Field(10.0, description="Seconds allowed for the post_init boot phase.")
    total: Seconds = Field(30.0, description="Deadline of the whole boot, in seconds.")


class StopSettings(Section):
    """Timeouts of the three shutdown steps."""

    drain: Seconds = Field(30.0, description="Seconds for work in flight to finish at shutdown.")
    cleanup: Seconds = Field(10.0, description="Seconds for components to shut down in order.")
    force: Seconds = Field(
        5.0, description="Seconds for cancelled tasks to end before the process is forced to exit."
    )


class HealthSettings(Section):
    """Continuous health checks."""

    interval: Seconds = Field(
        10.0,
        description="Seconds between shallow health checks of every component.",
        json_schema_extra=RELOADABLE,
    )
    deep_interval: Seconds = Field(
        30.0,
        description="Seconds between deep health checks of every component.",
        json_schema_extra=RELOADABLE,
    )
    cache: Seconds = Field(
        5.0, description="Seconds to cache a health check.", json_schema_extra=RELOADABLE
    )
    failures: int = Field(
        3,
        ge=1,
        le=100,
        description="Consecutive failed deep checks after which a component counts as failed.",
        json_schema_extra=RELOADABLE,
    )


class BootSettings(Section):
    """How the node boots, is supervised and stops."""

    schedule: Literal["dataflow", "level", "sequential"] = Field(
        "dataflow",
        description="Start order of components. dataflow starts each as soon as its dependencies are ready.",
    )
    max_concurrency: int = Field(
        64, ge=1, le=10000, description="Maximum components starting concurrently."
    )
    criticality: dict[str, ComponentClass] = Field(
        default_factory=dict,
        description="Criticality by component name: critical, degraded or warning.",
    )
    start_timeout: dict[str, Seconds] = Field(
        default_factory=dict,
        description="Timeout of one start attempt in seconds, by component name.",
    )
    retry: RetrySettings = RetrySettings.model_construct()
    deadlines: PhaseDeadlines = PhaseDeadlines.model_construct()
    stop: StopSettings = StopSettings.model_construct()
    health: HealthSettings = HealthSettings.model_construct()
    keep_reports: int = Field(10, ge=1, le=1000, description="Boot reports to keep for --analyze.")


class ResourcesSettings(Section):
    """The minimum resources that this host must have."""

    enforce: Literal["auto", "strict", "warn"] = Field(
        "auto",
        description="strict aborts the boot on a host below the minimum; warn and auto log a warning and continue.",
    )
    min_cpus: int = Field(4, ge=1, description="Minimum CPUs, after cgroup limits and affinity.")
    min_memory_bytes: Size = Field(
        8 * 1024**3,
        description="Memory, after cgroup limits, in bytes. Up to 7 % less is accepted, to allow for what firmware and kernel reserve.",
    )
    min_disk_bytes: Size = Field(
        100 * 1024**3,
        description="Size of the data directory's file system, in bytes. Up to 7 % less is accepted, to allow for file system overhead.",
    )
    min_free_disk_bytes: Size = Field(
        64 * 1024**2,
        description="Free space in the data directory below which the node is degraded and a first boot aborts, in bytes.",
    )
    disk_reserve_bytes: Size = Field(
        256 * 1024**2,
        description="Space that the node sets aside for its audit log, records and etcd, in bytes; at most an eighth of the data directory's file system. With 0 there is no reserve, and VMs are paused only at the last byte.",
    )
    probe_timeout: Seconds = Field(
        2.0,
        description="Timeout of each host probe in seconds; its fact is then reported as unknown.",
    )


class NetworkSettings(Section):
    """The peer listener and sessions to other nodes."""

    listen_address: str = Field("127.0.0.1", description="Address the peer listener binds.")
    port: Port = Field(7401, description="Port of the peer listener; 0 picks a free port.")
    advertise_address: str | None = Field(
        None, description="host:port at which peers reach this node. Unset: the bound address."
    )
    second_address: str | None = Field(
        None,
        description="IP address of this host on a second network, on which peers reach the same ports. Nodes that both have one stay connected when either network fails. Unset: one network.",
        json_schema_extra=RELOADABLE,
    )
    seeds: tuple[str, ...] = Field(
        (), max_length=1024, description="host:port of peers to stay connected to."
    )
    max_connections: int = Field(
        10000,
        ge=1,
        le=1000000,
        description="Maximum concurrent peer sessions; further connections wait in the kernel's backlog.",
    )
    max_connections_per_peer: int = Field(
        16, ge=1, le=100000, description="Maximum concurrent peer sessions from one address."
    )
    handshake_timeout: Seconds = Field(
        10.0, description="Seconds for the TLS and protocol handshake with a peer."
    )
    idle_timeout: Seconds = Field(
        60.0, description="Seconds without a frame after which a peer session is closed."
    )
    ping_interval: Seconds = Field(
        5.0, description="Seconds between pings to each peer for which the voters do not vouch."
    )
    connect_timeout: Seconds = Field(10.0, description="Seconds to connect to a seed peer.")
    max_frame_bytes: Bytes = Field(
        1024 * 1024, ge=1024, le=64 * 1024**2, description="Largest peer control frame, in bytes."
    )


class SiteSettings(Section):
    """The listener for paired sites, which is open only in a cluster that a partner dials."""

    listen_address: str | None = Field(
        None, description="Address the site listener binds. Unset: network.listen_address."
    )
    port: Port = Field(7405, description="Port of the site listener; 0 picks a free port.")


class ApiSettings(Section):
    """The REST interface."""

    listen_address: str = Field("127.0.0.1", description="Address the REST interface binds.")
    port: Port = Field(7400, description="Port of the REST interface; 0 picks a free port.")
    tls: Literal["auto", "on", "off"] = Field(
        "auto",
        description="TLS with the node's certificate. auto: on unless the address is loopback.",
    )
    certificate: FilePath | None = Field(
        None,
        description="File of your own certificate and its intermediates, such as certbot's fullchain.pem: PEM, DER, PKCS #7 (.p7b), or PKCS #12 (.pfx) without a password. The page and the API serve it under its DNS names, and load a renewal within a minute. Unset: only the node's certificate from the cluster's CA.",
        json_schema_extra=RELOADABLE,
    )
    certificate_key: FilePath | None = Field(
        None,
        description="PEM or DER file of the unencrypted private key of api.certificate, such as certbot's privkey.pem. Unset: the key is in the certificate's file.",
        json_schema_extra=RELOADABLE,
    )
    trusted_proxies: tuple[str, ...] = Field(
        (),
        max_length=100,
        description="Addresses and CIDR ranges of reverse proxies. X-Forwarded-For, X-Forwarded-Proto and X-Forwarded-Host are trusted only from these; their client certificates are never accepted.",
        json_schema_extra=RELOADABLE,
    )
    path_prefix: str = Field(
        "",
        description="Path prefix under which a reverse proxy serves the node, such as /novacron. The node accepts requests with and without it, so the proxy need not strip it.",
        json_schema_extra=RELOADABLE,
    )
    max_request_bytes: Bytes = Field(
        1024 * 1024, ge=1024, description="Largest API request body, in bytes."
    )
    rate_limit: float = Field(
        50.0,
        gt=0,
        description="API requests per second for each token or address.",
        json_schema_extra=RELOADABLE,
    )
    rate_burst: int = Field(
        200,
        ge=1,
        description="API requests allowed in a burst above the rate limit.",
        json_schema_extra=RELOADABLE,
    )
    request_timeout: Seconds = Field(30.0, description="Seconds an API request may take.")
    max_connections: int = Field(
        2000, ge=1, description="Maximum API connections; three quarters may be event streams."
    )
    shutdown_delay: Annotated[float, "seconds"] = Field(
        0.0,
        ge=0,
        le=3600,
        description="Seconds for which /readyz returns 503 before a stopping node closes its listener, so that load balancers can notice. Counts towards boot.stop.drain.",
        json_schema_extra=RELOADABLE,
    )


URL = r"https?://[^\s/?#@]+([/?]\S*)?"
_REFERENCE = r"(file|env|credential):.+"
_URL_HINT = "an http:// or https:// URL without user and password"
_AUTHORIZATION_HELP = "Reference (file:, env:, credential:) to a bearer token, or to the value of an Authorization header."


class TracingSettings(Section):
    """OpenTelemetry spans of boots, requests, tasks, transfers and migrations."""

    endpoint: str | None = Field(
        None,
        pattern=f"^{URL}$",
        json_schema_extra={"accepted": _URL_HINT},
        description="OTLP/HTTP collector, such as http://collector:4318. Unset: tracing is disabled.",
    )
    endpoint_authorization: str | None = Field(
        None, pattern=f"^{_REFERENCE}", description=_AUTHORIZATION_HELP, json_schema_extra=REFERENCE
    )
    sample_ratio: Fraction = Field(
        1.0,
        description="Fraction of the OpenTelemetry traces started at this node that are recorded.",
    )


class MailSettings(Section):
    """Alert delivery by email."""

    server: str | None = Field(None, description="host:port of the SMTP server.")
    tls: Literal["starttls", "implicit", "off"] = Field(
        "starttls", description="SMTP encryption: starttls is usual on port 587, implicit on 465."
    )
    to: tuple[str, ...] = Field((), max_length=50, description="Recipients of alert emails.")
    sender: str | None = Field(
        None, description="Sender address. Unset: novacron@ followed by the node's name."
    )
    user: str | None = Field(None, description="SMTP user to log in as. Unset: no login.")
    password: str | None = Field(
        None,
        pattern=f"^{_REFERENCE}",
        description="Reference (file:, env:, credential:) to the SMTP user's password.",
        json_schema_extra=REFERENCE,
    )


class AlertSettings(Section):
    """Alerts that the node evaluates and sends by itself."""

    enabled: bool = Field(True, description="Whether the node evaluates alert rules.")
    interval: Seconds = Field(30.0, ge=0.1, le=120, description="Seconds between alert rule runs.")
    rule_files: tuple[FilePath, ...] = Field(
        (),
        description="Additional rule files in Prometheus format. A rule overrides the built-in rule of the same name.",
        json_schema_extra=RELOADABLE,
    )
    ignore: tuple[str, ...] = Field(
        (), description="Names of alert rules to disable.", json_schema_extra=RELOADABLE
    )
    min_severity: Literal["info", "warning", "critical"] = Field(
        "warning", description="Minimum severity sent to the webhook and by email."
    )
    repeat: Seconds = Field(
        14400.0,
        description="Seconds after which firing alerts are resent to the webhook and by email.",
    )
    webhook: str | None = Field(
        None,
        pattern=f"^({URL}|{_REFERENCE})$",
        json_schema_extra={**REFERENCE, "accepted": f"{_URL_HINT}, or a reference to one"},
        description="URL that alerts are posted to, or a reference (file:, env:, credential:) if the URL is secret.",
    )
    webhook_authorization: str | None = Field(
        None, pattern=f"^{_REFERENCE}", description=_AUTHORIZATION_HELP, json_schema_extra=REFERENCE
    )
    alertmanagers: tuple[str, ...] = Field(
        (), max_length=8, description="URLs of Alertmanagers; each gets all alerts."
    )
    alertmanagers_authorization: str | None = Field(
        None, pattern=f"^{_REFERENCE}", description=_AUTHORIZATION_HELP, json_schema_extra=REFERENCE
    )
    mail: MailSettings = MailSettings.model_construct()


class MonitoringSettings(Section):
    """Metrics, traces and alerts."""

    listen_address: str = Field("127.0.0.1", description="Address /metrics binds.")
    port: Port = Field(7402, description="Port of /metrics; 0 picks a free port.")
    ca_certificate: FilePath | None = Field(
        None,
        description="PEM file of CAs to trust for trace and alert receivers, in addition to the system's trust store.",
    )
    proxy: str | None = Field(
        None,
        pattern=r"^(env|https?://[^\s/?#@]+/?)$",
        json_schema_extra={"accepted": f"env, or {_URL_HINT}"},
        description="HTTP proxy for traces, the webhook and Alertmanagers: a URL, or env to use https_proxy, http_proxy or all_proxy as curl does, which may include credentials. no_proxy applies in both cases. Unset: no proxy.",
    )
    tracing: TracingSettings = TracingSettings.model_construct()
    alerts: AlertSettings = AlertSettings.model_construct()


class Settings(Section):
    """The whole configuration."""

    system: SystemSettings = SystemSettings.model_construct()
    boot: BootSettings = BootSettings.model_construct()
    resources: ResourcesSettings = ResourcesSettings.model_construct()
    security: SecuritySettings = SecuritySettings.model_construct()
    database: DatabaseSettings = DatabaseSettings.model_construct()
    cache: CacheSettings = CacheSettings.model_construct()
    network: NetworkSettings = NetworkSettings.model_construct()
    dwcp: DwcpSettings = DwcpSettings.model_construct()
    vm: VmSettings = VmSettings.model_construct()
    orchestration: OrchestrationSettings = OrchestrationSettings.model_construct()
    sites: SiteSettings = SiteSettings.model_construct()
    api: ApiSettings = ApiSettings.model_construct()
    monitoring: MonitoringSettings = MonitoringSettings.model_construct()


def as_plain(value: Any) -> Any:
    """Convert settings to JSON-compatible values, without building a Pydantic serialiser."""
    if isinstance(value, BaseModel):
        return {name: as_plain(item) for name, item in value.__dict__.items()}
    if isinstance(value, Mapping):
        return {name: as_plain(item) for name, item in value.items()}
    if isinstance(value, tuple | list):
        return [as_plain(item) for item in value]
    return value
