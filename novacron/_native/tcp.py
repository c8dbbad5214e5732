"""TCP congestion control algorithms: what there is, what is permitted, what a socket uses; and what
the kernel measured of a connection."""

from __future__ import annotations

from novacron._native.ffi import (
    Native,
    NativeDeniedError,
    NativeInvalidError,
    NativeNotFoundError,
    native,
    record_of,
)
from novacron.record import Record

LIST_BYTES = 4096
"""The kernel's own buffer for these lists is TCP_CA_BUF_MAX, 2048 bytes."""


class TcpInfo(Record):
    """``struct nc_tcp_info``. Times in microseconds; counters are of the connection's whole life."""

    rtt_us: int
    """Smoothed by the kernel; 0 without a sample."""
    rttvar_us: int
    """Smoothed mean deviation."""
    min_rtt_us: int
    segments_out: int
    """With data, repeated ones included."""
    total_retrans: int
    needless_retrans: int
    """Those the other end said it had already: reordered or late, not lost."""
    delivered: int
    delivered_ce: int
    ecn: bool
    """Negotiated with the other end."""
    app_limited: bool
    """:attr:`delivery_rate` says how much there was to send, not what the way carries."""
    delivery_rate: int
    """Bytes a second."""


def available() -> tuple[str, ...]:
    """Algorithms the kernel has loaded.

    Raises:
      NativeError: the module or the kernel's list is missing; so for all functions here.
    """
    loaded = native()
    return tuple(_list(loaded, loaded.lib.NC_TCP_AVAILABLE).split())


def allowed() -> tuple[str, ...]:
    """Algorithms a process without CAP_NET_ADMIN may choose."""
    loaded = native()
    return tuple(_list(loaded, loaded.lib.NC_TCP_ALLOWED).split())


def default() -> str:
    """The algorithm a new socket gets."""
    loaded = native()
    return _list(loaded, loaded.lib.NC_TCP_DEFAULT)


def permitted(name: str) -> bool:
    """Whether this process may choose *name* now, found out by choosing it on a spare socket."""
    loaded = native()
    try:
        loaded.call(
            f"cannot try congestion control {name!r}", loaded.lib.nc_tcp_probe, _encoded(name)
        )
    except (NativeDeniedError, NativeNotFoundError):
        return False
    return True


def choose(fd: int, name: str) -> None:
    """Make the socket *fd*, which stays the caller's, use *name*; read back to be sure.

    Raises:
      NativeDeniedError: not in the allowed list, and no CAP_NET_ADMIN.
      NativeNotFoundError: the kernel has no such algorithm loaded.
      NativeInvalidError: not a TCP socket, or not a name.
    """
    loaded = native()
    loaded.call(
        f"cannot use congestion control {name!r}", loaded.lib.nc_tcp_set, fd, _encoded(name)
    )


def chosen(fd: int) -> str:
    """The algorithm the socket *fd* uses.

    Raises:
      NativeInvalidError: not a TCP socket.
    """
    loaded = native()
    size = loaded.lib.NC_TCP_NAME_BYTES
    name = loaded.ffi.new("char[]", size)
    loaded.call("cannot read a socket's congestion control", loaded.lib.nc_tcp_get, fd, name, size)
    return loaded.text(name)


def info(fd: int) -> TcpInfo:
    """What the kernel measured of the connection *fd*, which stays the caller's.

    Raises:
      NativeInvalidError: not a TCP socket.
    """
    loaded = native()
    found = loaded.ffi.new("struct nc_tcp_info *")
    loaded.call("cannot read what is known of a connection", loaded.lib.nc_tcp_info, fd, found)
    return record_of(TcpInfo, found, ecn=bool(found.ecn), app_limited=bool(found.app_limited))


def _list(loaded: Native, which: int) -> str:
    text = loaded.ffi.new("char[]", LIST_BYTES)
    loaded.call(
        "cannot list TCP congestion control algorithms",
        loaded.lib.nc_tcp_list,
        which,
        text,
        LIST_BYTES,
    )
    return loaded.text(text)


def _encoded(name: str) -> bytes:
    # A zero byte would silently cut the name on the C side, and choose another algorithm.
    if not name.isascii() or not name.isprintable():
        raise NativeInvalidError(f"{name!r} is not the name of a congestion control algorithm")
    return name.encode("ascii")
