"""The ``database`` configuration keys; see :mod:`novacron.config.schema` for conventions."""

from typing import Annotated, Literal

from pydantic import Field

from novacron.config.section import REFERENCE, FilePath, Seconds, Section


class PostgresqlSettings(Section):
    """The PostgreSQL database shared by the cluster's nodes."""

    hosts: tuple[str, ...] = Field(
        ("127.0.0.1:5432",),
        min_length=1,
        max_length=16,
        description="host:port of each server, or the absolute directory of a Unix socket. The writable server is used; if several are writable, the most recently promoted one.",
    )
    name: str = Field(
        "novacron", min_length=1, max_length=63, description="Name of the PostgreSQL database."
    )
    user: str = Field("novacron", min_length=1, max_length=63, description="PostgreSQL login role.")
    password: str | None = Field(
        None,
        pattern=r"^(file:.+|env:.+|credential:.+)",
        description="Reference (file:, env:, credential:) to the role's password, read for each new connection. Unset: no password is sent; use a client certificate, or peer authentication on a Unix socket.",
        json_schema_extra=REFERENCE,
    )
    tls: Literal["verify-full", "verify-ca", "off"] = Field(
        "verify-full",
        description="verify-full: verify the server's certificate and host name. verify-ca: verify only the issuing CA. off: unencrypted, and only to this host unless plaintext is on. Unix sockets never use TLS.",
    )
    plaintext: bool = Field(
        False,
        description="Allow tls off for remote servers. All traffic can then be read and modified in transit.",
    )
    ca_certificate: FilePath | None = Field(
        None,
        description="PEM file of the CA that issues the server's certificate. Unset: the system's trust store.",
    )
    certificate: FilePath | None = Field(
        None,
        description="PEM file of this node's client certificate; saves a round trip compared with a password.",
    )
    private_key: str | None = Field(
        None,
        pattern=r"^(file:.+|env:.+|credential:.+)",
        description="Reference (file:, env:, credential:) to the PostgreSQL client certificate's private key.",
        json_schema_extra=REFERENCE,
    )
    pool_min: int = Field(2, ge=0, le=1000, description="Idle PostgreSQL connections to keep.")
    pool_max: int = Field(
        8,
        ge=2,
        le=1000,
        description="Maximum connections from this node; the server limits the total.",
    )
    connect_timeout: Seconds = Field(
        5.0, description="Timeout in seconds for connecting to one server, including TLS and login."
    )
    retry_for: Annotated[float, "seconds"] = Field(
        5.0,
        ge=0,
        le=3600,
        description="Seconds to keep retrying operations that are safe to repeat, after a transaction conflict or lost connection. 0: never retry.",
    )
    migrate_timeout: Seconds = Field(
        60.0, description="Seconds to wait for another node that is migrating the schema."
    )


class DatabaseSettings(Section):
    """Where the node stores its durable state."""

    engine: Literal["sqlite", "postgresql"] = Field(
        "sqlite",
        description="sqlite: a local file. postgresql: a server shared by the cluster's nodes.",
    )

    path: FilePath | None = Field(
        None, description="SQLite file. Unset: database/novacron.db in the data directory."
    )
    readers: int = Field(4, ge=1, le=64, description="Maximum SQLite read connections.")
    busy_timeout: Seconds = Field(5.0, description="Seconds to wait for a locked SQLite file.")
    query_timeout: Seconds = Field(
        30.0,
        description="Timeout of a call in seconds, including the wait for a connection; a statement that runs longer is interrupted.",
    )
    integrity_check: Literal["quick", "full", "off"] = Field(
        "quick", description="Integrity check of the SQLite file at boot."
    )
    backups: int = Field(3, ge=0, le=100, description="Backups to keep from schema migrations.")
    postgresql: PostgresqlSettings = PostgresqlSettings.model_construct()
