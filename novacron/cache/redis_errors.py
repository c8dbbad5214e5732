"""Translates failed connections and error replies of Redis into errors with a remedy."""

from __future__ import annotations

import os
import ssl
from typing import Final

from novacron.cache.errors import (
    CacheDeniedError,
    CacheFrozenError,
    CacheFullError,
    CacheIdentityError,
    CacheProtocolError,
    CacheReadOnlyError,
    CacheRefusedError,
    CacheUnavailableError,
    CacheUnreachableError,
)

CONFIG_KEY_PREFIX = "cache.redis"

RIGHTS: Final = (
    "+get +set +pttl +unlink +evalsha +script|load +publish +info +select +client|setname"
)
"""The ACL rights of the node's user, on the keys and channels of the prefix."""


class Refusal(Exception):
    """An error reply from Redis: usually an upper-case code and a message."""


def to_cache_error(error: BaseException, address: str) -> CacheUnavailableError:
    """Convert a Redis connection failure to a cache error. ValueError means a malformed reply."""
    what = f"cannot use Redis at {address}"
    why = "the connection was closed"
    for cause in _exception_chain(error):
        if isinstance(cause, Refusal):
            return _error_from_redis_reply(str(cause), address)
        if isinstance(cause, ssl.SSLError):
            return _error_from_tls_failure(cause, what)
        if isinstance(cause, ValueError):
            return CacheProtocolError(
                what,
                why="the server does not speak the Redis protocol",
                remedy="check what listens on that address, and whether it expects TLS",
                key=f"{CONFIG_KEY_PREFIX}.address",
            )
        if isinstance(cause, OSError) and cause.strerror:
            # Prefer the errno's text: Trio's message contains the address as a Python value.
            number = cause.errno or 0
            why = os.strerror(number) if number > 0 else cause.strerror
    return CacheUnreachableError(
        what,
        why=why,
        remedy="check that Redis is running and reachable, and that the TLS settings match",
        key=f"{CONFIG_KEY_PREFIX}.address",
    )


def _error_from_redis_reply(text: str, address: str) -> CacheUnavailableError:
    what = f"cannot use Redis at {address}"
    reply = text.partition(" script: ")[0].strip().rstrip(".")[:200]
    if reply.startswith(("NOAUTH", "WRONGPASS", "DENIED", "ERR AUTH")):
        return CacheDeniedError(
            what,
            why=f"the server rejected the credentials ({reply})",
            remedy="correct the user and password here, or protected-mode and the ACL users in Redis",
            key=f"{CONFIG_KEY_PREFIX}.password",
        )
    if reply.startswith("NOPERM"):
        return CacheDeniedError(
            what,
            why=f"the Redis user lacks a required permission ({reply})",
            remedy=f"grant the user these permissions on the prefix's keys and channels: {RIGHTS}",
            key=f"{CONFIG_KEY_PREFIX}.user",
        )
    if reply.startswith(("READONLY", "MASTERDOWN")):
        return CacheReadOnlyError(
            what,
            why="the server is a read-only replica and may lag behind",
            remedy="use the primary, or an address that follows it",
            key=f"{CONFIG_KEY_PREFIX}.address",
        )
    if reply.startswith(("BUSY ", "LOADING", "NOSCRIPT", "ERR max number")):
        return CacheUnreachableError(
            what,
            why=f"the server is temporarily unavailable ({reply})",
            remedy="see the runbook cache-away; the node reconnects automatically",
            key=f"{CONFIG_KEY_PREFIX}.address",
        )
    if reply.startswith(("ERR unknown", "ERR syntax")):
        command = reply.partition(",")[0]  # The rest holds values.
        return CacheProtocolError(
            what,
            why=f"the server does not support a required command ({command})",
            remedy="use Redis 7 or newer, with the required commands enabled",
            key=f"{CONFIG_KEY_PREFIX}.address",
        )
    if reply.startswith("OOM"):
        return CacheFullError(
            f"Redis at {address} is out of memory",
            why=reply,
            remedy="give Redis more memory, or a maxmemory-policy that evicts",
            key=f"{CONFIG_KEY_PREFIX}.address",
        )
    if reply.startswith(("MISCONF", "NOREPLICAS")):
        return CacheFrozenError(
            f"Redis at {address} rejects writes",
            why=reply,
            remedy="free or repair the disk that Redis saves to, or restore its replicas",
            key=f"{CONFIG_KEY_PREFIX}.address",
        )
    return CacheRefusedError(
        f"Redis at {address} refused a command",
        why=reply,
        remedy="check whether another application uses the same keys",
        key=f"{CONFIG_KEY_PREFIX}.prefix",
    )


def _error_from_tls_failure(error: ssl.SSLError, what: str) -> CacheIdentityError:
    if isinstance(error, ssl.SSLCertVerificationError):
        message = error.verify_message
        key = "address" if "mismatch" in message else "ca_certificate"
        return CacheIdentityError(
            what,
            why=f"the server's certificate is not trusted: {message.rstrip('.')}",
            remedy="renew the certificate, or correct the host name in the address or the trusted CA",
            key=f"{CONFIG_KEY_PREFIX}.{key}",
        )
    return CacheIdentityError(
        what,
        why=f"TLS failed: {(error.reason or str(error)).replace('_', ' ').lower()}",
        remedy="check whether the server expects TLS and a client certificate",
        key=f"{CONFIG_KEY_PREFIX}.tls",
    )


def _exception_chain(error: BaseException) -> list[BaseException]:
    found: list[BaseException] = []
    pending: list[BaseException | None] = [error]
    while pending:
        one = pending.pop()
        if one is not None and one not in found:
            found.append(one)
            pending += [*getattr(one, "exceptions", ()), one.__context__, one.__cause__]
    return found
