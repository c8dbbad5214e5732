"""Translates failed connections and error replies of Redis into errors with a remedy."""

from __future__ import annotations

import os
import ssl
from typing import Final

from novacron.cache.errors import (
    CacheAwayError,
    CacheDeniedError,
    CacheFrozenError,
    CacheFullError,
    CacheIdentityError,
    CacheProtocolError,
    CacheReadOnlyError,
    CacheRefusedError,
    CacheUnavailableError,
)

KEY = "cache.redis"
"""Where the configuration keys are."""

RIGHTS: Final = (
    "+get +set +pttl +unlink +evalsha +script|load +publish +info +select +client|setname"
)
"""The ACL rights of the node's user, on the keys and channels of the prefix."""


class Refusal(Exception):
    """An error that the server answered with: a word in capitals, mostly, and a sentence."""


def failed(error: BaseException, address: str) -> CacheUnavailableError:
    """The cache error for *error* on a connection to *address*. A ValueError is a malformed reply."""
    what = f"cannot use Redis at {address}"
    why = "the connection was closed"
    for cause in _causes(error):
        if isinstance(cause, Refusal):
            return _refused(str(cause), address)
        if isinstance(cause, ssl.SSLError):
            return _tls_failure(cause, what)
        if isinstance(cause, ValueError):
            return CacheProtocolError(
                what,
                why="what answers there does not speak Redis's protocol",
                remedy="see what listens on that address, and whether it expects TLS",
                key=f"{KEY}.address",
            )
        if isinstance(cause, OSError) and cause.strerror:
            # Not its own text, where there is a number: Trio's has the address as a Python value in it.
            number = cause.errno or 0
            why = os.strerror(number) if number > 0 else cause.strerror
    return CacheAwayError(
        what,
        why=why,
        remedy="see whether the server runs, can be reached, and expects TLS as set here",
        key=f"{KEY}.address",
    )


def _refused(text: str, address: str) -> CacheUnavailableError:
    what = f"cannot use Redis at {address}"
    said = text.partition(" script: ")[0].strip().rstrip(".")[:200]
    if said.startswith(("NOAUTH", "WRONGPASS", "DENIED", "ERR AUTH")):
        return CacheDeniedError(
            what,
            why=f"it refuses the credentials ({said})",
            remedy="correct user and password here, or protected-mode and the ACL users there",
            key=f"{KEY}.password",
        )
    if said.startswith("NOPERM"):
        return CacheDeniedError(
            what,
            why=f"the user may not do what the node needs ({said})",
            remedy=f"give it these rights on keys and channels of the prefix: {RIGHTS}",
            key=f"{KEY}.user",
        )
    if said.startswith(("READONLY", "MASTERDOWN")):
        return CacheReadOnlyError(
            what,
            why="it is a replica, which takes no changes and may lag behind",
            remedy="name the primary, or an address that follows it",
            key=f"{KEY}.address",
        )
    if said.startswith(("BUSY ", "LOADING", "NOSCRIPT", "ERR max number")):
        return CacheAwayError(
            what,
            why=f"it serves nobody now ({said})",
            remedy="see the runbook cache-away; the node goes back to it by itself",
            key=f"{KEY}.address",
        )
    if said.startswith(("ERR unknown", "ERR syntax")):
        command = said.partition(",")[0]  # behind it are values
        return CacheProtocolError(
            what,
            why=f"it does not know what the node asks for ({command})",
            remedy="the node needs Redis 7 or newer, with these commands enabled",
            key=f"{KEY}.address",
        )
    if said.startswith("OOM"):
        return CacheFullError(
            f"Redis at {address} takes no more values",
            why=said,
            remedy="give it more memory or a maxmemory-policy that evicts",
            key=f"{KEY}.address",
        )
    if said.startswith(("MISCONF", "NOREPLICAS")):
        return CacheFrozenError(
            f"Redis at {address} takes no changes",
            why=said,
            remedy="free or mend the disk it saves to, or bring back its replicas",
            key=f"{KEY}.address",
        )
    return CacheRefusedError(
        f"Redis at {address} refused a command",
        why=said,
        remedy="see whether something else uses the same keys",
        key=f"{KEY}.prefix",
    )


def _tls_failure(error: ssl.SSLError, what: str) -> CacheIdentityError:
    if isinstance(error, ssl.SSLCertVerificationError):
        message = error.verify_message
        key = "address" if "mismatch" in message else "ca_certificate"
        return CacheIdentityError(
            what,
            why=f"its certificate is not accepted: {message.rstrip('.')}",
            remedy="renew it, or correct the name in the address or the authority that is trusted",
            key=f"{KEY}.{key}",
        )
    return CacheIdentityError(
        what,
        why=f"TLS failed: {(error.reason or str(error)).replace('_', ' ').lower()}",
        remedy="see whether the server expects TLS, and a certificate of its clients",
        key=f"{KEY}.tls",
    )


def _causes(error: BaseException) -> list[BaseException]:
    found: list[BaseException] = []
    pending: list[BaseException | None] = [error]
    while pending:
        one = pending.pop()
        if one is not None and one not in found:
            found.append(one)
            pending += [*getattr(one, "exceptions", ()), one.__context__, one.__cause__]
    return found
