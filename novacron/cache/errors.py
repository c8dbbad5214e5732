"""The errors of the cache. The last word of a code is the ``kind`` in the metric of failures."""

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


class CacheUnreachableError(CacheUnavailableError):
    """The server is unreachable, too slow or not ready yet."""

    code = "cache.away"


class CacheDeniedError(CacheUnavailableError, DeniedError):
    """The server rejects this node's credentials, or its user lacks a permission."""

    code = "cache.denied"


class CacheIdentityError(CacheUnavailableError):
    """TLS failed: a certificate is invalid, untrusted or for another name."""

    code = "cache.identity"


class CacheFullError(CacheUnavailableError, LimitError):
    """The server rejects new values because its memory or disk is full."""

    code = "cache.full"


class CacheFrozenError(CacheUnavailableError):
    """The server rejects all writes, even deletes: it cannot save, or lacks required replicas."""

    code = "cache.frozen"


class CacheReadOnlyError(CacheUnavailableError):
    """The server is a read-only replica."""

    code = "cache.read_only"


class CacheProtocolError(CacheUnavailableError, RemoteProtocolError):
    """The server is not a Redis, or not of a supported version or mode."""

    code = "cache.protocol"


class CacheRefusedError(CacheUnavailableError):
    """The server rejected a single command; other commands may still work."""

    code = "cache.refused"
