"""The errors of the cache. The last word of a code is the ``kind`` in the metric of failures."""

from __future__ import annotations

from novacron.errors import (
    CacheError,
    DeniedError,
    InvalidError,
    LimitError,
    RemoteProtocolError,
    UnavailableError,
)


class CacheLimitError(CacheError, LimitError):
    """One value is larger than the whole cache may be."""

    code = "cache.limit"


class CacheInvalidError(CacheError, InvalidError):
    """A key is not text, a value is not bytes, or a time to live is not positive."""

    code = "cache.invalid"


class CacheUnavailableError(CacheError, UnavailableError):
    """Redis cannot be used; the subclasses say why."""

    code = "cache.unavailable"


class CacheAwayError(CacheUnavailableError):
    """The server does not answer, or not in time, or is not ready yet."""

    code = "cache.away"


class CacheDeniedError(CacheUnavailableError, DeniedError):
    """The server refuses this node's credentials, or their user lacks a right."""

    code = "cache.denied"


class CacheIdentityError(CacheUnavailableError):
    """TLS failed: a certificate is invalid, untrusted or for another name."""

    code = "cache.identity"


class CacheFullError(CacheUnavailableError, LimitError):
    """The server takes no more values: its memory, or the disk it has to write to, is full."""

    code = "cache.full"


class CacheFrozenError(CacheUnavailableError):
    """The server takes no changes, not even that a value is removed: it cannot save them, or lacks
    the replicas that it must have."""

    code = "cache.frozen"


class CacheReadOnlyError(CacheUnavailableError):
    """The server is a replica, which others change behind its back."""

    code = "cache.read_only"


class CacheProtocolError(CacheUnavailableError, RemoteProtocolError):
    """The server is not a Redis, or not of a supported version or mode."""

    code = "cache.protocol"


class CacheRefusedError(CacheUnavailableError):
    """The server refused one command, for a reason that concerns that command alone."""

    code = "cache.refused"
