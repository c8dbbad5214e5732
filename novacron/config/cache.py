"""The ``cache`` configuration keys; see :mod:`novacron.config.schema` for conventions."""

from typing import Literal

from pydantic import Field

from novacron.config.section import REFERENCE, Bytes, FilePath, Seconds, Section


class RedisSettings(Section):
    """The Redis server shared by the cluster's nodes; used if cache.engine is redis."""

    address: str = Field(
        "127.0.0.1:6379",
        pattern=r"^(\[[0-9A-Fa-f:.%a-z]+\]|[^:\[\]\s]+):[0-9]{1,5}$",
        json_schema_extra={"accepted": "host:port, or [address]:port for IPv6"},
        description="host:port of the Redis server. The host must match the server's certificate.",
    )
    user: str | None = Field(
        None, min_length=1, description="Redis ACL user to log in as. Unset: the default user."
    )
    password: str | None = Field(
        None,
        pattern=r"^(file:.+|env:.+|credential:.+)",
        description="Reference (file:, env:, credential:) to the Redis user's password.",
        json_schema_extra=REFERENCE,
    )
    database: int = Field(0, ge=0, le=1_000_000, description="Redis logical database number.")
    tls: Literal["verify-full", "off"] = Field(
        "verify-full",
        description="verify-full: TLS, verifying the server's certificate and name. off: unencrypted, including the password.",
    )
    ca_certificate: FilePath | None = Field(
        None,
        description="PEM file of the CAs that may issue the server's certificate. Unset: the system's trust store.",
    )
    certificate: FilePath | None = Field(
        None, description="PEM file of a Redis client certificate. Requires private_key."
    )
    private_key: str | None = Field(
        None,
        pattern=r"^(file:.+|env:.+|credential:.+)",
        description="Reference (file:, env:, credential:) to the client certificate's private key.",
        json_schema_extra=REFERENCE,
    )
    prefix: str | None = Field(
        None,
        min_length=1,
        max_length=128,
        pattern=r"^[\x21-\x7e]+$",
        json_schema_extra={"accepted": "visible ASCII characters, at most 128"},
        description="Prefix of this cluster's keys and channels. Unset: novacron: followed by 16 digits of the hash of the cluster's first CA.",
    )
    max_staleness: Seconds = Field(
        2.0,
        ge=0.2,
        le=3600,
        description="Maximum age in seconds of a served value, counted from when its computation began. It bounds staleness after an update, even if servers, connections or messages fail. Must be the same on all nodes.",
    )
    timeout: Seconds = Field(0.5, description="Seconds until a Redis call counts as a miss.")
    connect_timeout: Seconds = Field(1.0, description="Redis connection timeout, in seconds.")


class CacheSettings(Section):
    """The node's cache."""

    max_bytes: Bytes = Field(
        64 * 1024**2, ge=1024, description="Memory for cached values, in bytes."
    )
    ttl: Seconds = Field(300.0, description="Default lifetime of a cache entry, in seconds.")
    engine: Literal["memory", "redis"] = Field(
        "memory",
        description="Where values are cached. memory: in this process only. redis: in a shared Redis server, behind an in-process cache.",
    )
    redis: RedisSettings = RedisSettings.model_construct()
