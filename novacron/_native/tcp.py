"""TCP congestion control and connection statistics. Raises NativeError without the C extension."""

from __future__ import annotations

from novacron._native.ffi import (
    Native,
    NativeDeniedError,
    NativeInvalidError,
    NativeNotFoundError,
    native,
    struct_to_record,
)
from novacron.record import Record

LIST_BYTES = 4096
"""The kernel's own buffer for these lists is TCP_CA_BUF_MAX, 2048 bytes."""


class TcpInfo(Record):
    """``struct nc_tcp_info``. Times in microseconds; counters are of the connection's whole life."""

    rtt_us: int
    """Smoothed by the kernel; 0 without a sample."""
    rttvar_us: int  # smoothed mean deviation
    min_rtt_us: int
    segments_out: int
    """Data segments, including retransmissions."""
    total_retrans: int
    needless_retrans: int
    """Spurious retransmissions: the segments were reordered or late, not lost."""
    delivered: int
    delivered_ce: int
    ecn: bool
    """Negotiated with the other end."""
    app_limited: bool
    """Whether :attr:`delivery_rate` was limited by the sender rather than the path."""
    delivery_rate: int  # bytes per second


def available() -> tuple[str, ...]:
    """Return the congestion control algorithms that the kernel has loaded."""
    loaded = native()
    return tuple(_read_congestion_algorithms(loaded, loaded.lib.NC_TCP_AVAILABLE).split())


def allowed() -> tuple[str, ...]:
    """Return the congestion control algorithms that may be used without CAP_NET_ADMIN."""
    loaded = native()
    return tuple(_read_congestion_algorithms(loaded, loaded.lib.NC_TCP_ALLOWED).split())


def default() -> str:
    """Return the default congestion control algorithm for new sockets."""
    loaded = native()
    return _read_congestion_algorithms(loaded, loaded.lib.NC_TCP_DEFAULT)


def is_permitted(name: str) -> bool:
    """Return whether this process may use algorithm *name*, by trying it on a spare socket."""
    loaded = native()
    try:
        loaded.call(
            f"cannot try congestion control {name!r}",
            loaded.lib.nc_tcp_probe,
            _encode_algorithm_name(name),
        )
    except (NativeDeniedError, NativeNotFoundError):
        return False
    return True


def set_algorithm(fd: int, name: str) -> None:
    """Set the congestion control algorithm of socket *fd*, and verify it.

    Raises:
      NativeDeniedError: it is not in the allowed list, and CAP_NET_ADMIN is missing.
      NativeNotFoundError: the algorithm is not loaded.
      NativeInvalidError: the socket is not TCP, or the name is invalid.
    """
    loaded = native()
    loaded.call(
        f"cannot use congestion control {name!r}",
        loaded.lib.nc_tcp_set,
        fd,
        _encode_algorithm_name(name),
    )


def get_algorithm(fd: int) -> str:
    """Return the congestion control algorithm of TCP socket *fd*. Raises NativeInvalidError."""
    loaded = native()
    size = loaded.lib.NC_TCP_NAME_BYTES
    name = loaded.ffi.new("char[]", size)
    loaded.call("cannot read a socket's congestion control", loaded.lib.nc_tcp_get, fd, name, size)
    return loaded.text(name)


def info(fd: int) -> TcpInfo:
    """Return the kernel's statistics for TCP socket *fd*. Raises NativeInvalidError."""
    loaded = native()
    found = loaded.ffi.new("struct nc_tcp_info *")
    loaded.call("cannot read TCP connection statistics", loaded.lib.nc_tcp_info, fd, found)
    return struct_to_record(
        TcpInfo, found, ecn=bool(found.ecn), app_limited=bool(found.app_limited)
    )


def _read_congestion_algorithms(loaded: Native, which: int) -> str:
    text = loaded.ffi.new("char[]", LIST_BYTES)
    loaded.call(
        "cannot list TCP congestion control algorithms",
        loaded.lib.nc_tcp_list,
        which,
        text,
        LIST_BYTES,
    )
    return loaded.text(text)


def _encode_algorithm_name(name: str) -> bytes:
    """Encode a TCP congestion control name for C. Raises NativeInvalidError."""
    # A zero byte would silently cut the name on the C side, and choose another algorithm.
    if not name.isascii() or not name.isprintable():
        raise NativeInvalidError(f"{name!r} is not the name of a congestion control algorithm")
    return name.encode("ascii")
