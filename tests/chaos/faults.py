"""Each way in which a server fails a node, and how it is mended: the rows of the fault matrix.

``docs/internals/faults.md`` is generated from them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.backends.proxied import Backends
from bench.backends.proxy import Proxy
from bench.servers.postgresql import USER
from bench.servers.tls import NAMES

SLOW_POSTGRESQL, SLOW_REDIS = 0.2, 0.5
"""Seconds of a round trip over a path that is slow. PostgreSQL still takes a login in time, which needs
six of them; calls to Redis are too late."""
ELSEWHERE = ("elsewhere.example",)

Action = Callable[[Backends], object]


class Fault(NamedTuple):
    name: str
    what: str
    """For the page."""
    break_: Action
    mend: Action
    serves: bool = False
    """Whether the server still does its work, only worse."""
    transient: bool = False
    """Whether it is over at once by itself: connections are lost, and new ones work."""
    refuses: bool = False
    """Whether the server is there and says no, which time alone does not change."""

    @property
    def lasts(self) -> bool:
        """Whether a node is without the server until it is mended."""
        return not (self.serves or self.transient)


def _path_faults(way: Callable[[Backends], Proxy], slow: float) -> tuple[Fault, ...]:
    """What goes wrong on the way to a server, whichever it is. *slow*: seconds of a round trip."""

    def switch(mode: str) -> Action:
        return lambda backends: way(backends).mode(mode)  # type: ignore[arg-type]

    def cut(backends: Backends) -> object:
        return way(backends).reset_connections()

    def refuse(backends: Backends) -> None:
        way(backends).mode("refuse")
        way(backends).reset_connections()

    def forget_garbage(backends: Backends) -> None:
        way(backends).mode("pass")
        way(backends).reset_connections()

    return (
        Fault(
            "slowed",
            f"a round trip takes {slow:g} s",
            lambda backends: way(backends).set_rtt(slow),
            lambda backends: way(backends).set_rtt(0.0),
            serves=True,
        ),
        Fault("refusing", "nobody listens", refuse, switch("pass")),
        Fault("cut", "every connection is reset once", cut, lambda _: None, transient=True),
        Fault(
            "silent",
            "old and new connections drop all data",
            switch("silent"),
            switch("pass"),
        ),
        Fault("garbage", "the server sends invalid bytes", switch("garbage"), forget_garbage),
    )


def _certificate_faults(
    show: Callable[[Backends, Sequence[str], float], object],
) -> tuple[Fault, ...]:
    def mend(backends: Backends) -> object:
        return show(backends, NAMES, 1.0)

    return (
        Fault(
            "certificate expired",
            "the server's certificate expired yesterday",
            lambda backends: show(backends, NAMES, -1.0),
            mend,
            refuses=True,
        ),
        Fault(
            "certificate of another",
            "the server's certificate names another host",
            lambda backends: show(backends, ELSEWHERE, 1.0),
            mend,
            refuses=True,
        ),
    )


# --- PostgreSQL ------------------------------------------------------------------------------------


def _show_postgresql(backends: Backends, names: Sequence[str], days: float) -> None:
    backends.postgresql.issue_server_certificate(names, days=days)
    backends.postgresql.reload()
    # A server that reads its configuration again keeps the sessions it has.
    backends.to_postgresql.reset_connections()


def _refuse_logins(backends: Backends) -> None:
    server = backends.postgresql
    server.allow(f"hostssl all {USER} 127.0.0.1/32 reject")
    server.reload()
    backends.to_postgresql.reset_connections()


def _allow_logins(backends: Backends) -> None:
    server = backends.postgresql
    server.allow("hostssl all all 127.0.0.1/32 scram-sha-256")
    server.reload()


POSTGRESQL = (
    Fault(
        "killed",
        "SIGKILL to every process of the server",
        lambda backends: backends.postgresql.kill(),
        lambda backends: backends.postgresql.start(),
    ),
    Fault(
        "paused",
        "SIGSTOP: the kernel accepts, nobody answers",
        lambda backends: backends.postgresql.pause(),
        lambda backends: backends.postgresql.resume(),
    ),
    *_path_faults(lambda backends: backends.to_postgresql, SLOW_POSTGRESQL),
    *_certificate_faults(_show_postgresql),
    Fault(
        "credentials refused",
        "the server's rules reject the node's role",
        _refuse_logins,
        _allow_logins,
        refuses=True,
    ),
)


# --- Redis -----------------------------------------------------------------------------------------


def _show_redis(backends: Backends, names: Sequence[str], days: float) -> None:
    tls = backends.redis.tls
    assert tls is not None
    certificate, key = tls.issue("server", names=names, days=days)
    shown = ("tls-cert-file", str(certificate), "tls-key-file", str(key))
    backends.redis.command("CONFIG", "SET", *shown)
    backends.to_redis.reset_connections()


def _switch_user_off(backends: Backends) -> None:
    backends.redis.command("ACL", "SETUSER", USER, "off")
    backends.to_redis.reset_connections()


REDIS = (
    Fault(
        "killed",
        "SIGKILL to the server",
        lambda backends: backends.redis.kill(),
        lambda backends: backends.redis.start(),
    ),
    Fault(
        "paused",
        "SIGSTOP: the kernel accepts, nobody answers",
        lambda backends: backends.redis.pause(),
        lambda backends: backends.redis.resume(),
    ),
    *_path_faults(lambda backends: backends.to_redis, SLOW_REDIS),
    *_certificate_faults(_show_redis),
    Fault(
        "credentials refused",
        "the node's user is switched off",
        _switch_user_off,
        lambda backends: backends.redis.command("ACL", "SETUSER", USER, "on"),
    ),
    Fault(
        "full",
        "no memory is left, and nothing is evicted",
        lambda backends: backends.redis.command(
            "CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1"
        ),
        lambda backends: backends.redis.command("CONFIG", "SET", "maxmemory", "0"),
        serves=True,
    ),
)


def fill_disk(directory: Path) -> Path:
    """Append to a file in *directory* until its file system is full, and return the file."""
    filler = directory / "filler"
    with filler.open("ab", buffering=0) as file:
        for size in (65536, 4096):  # the last page, too
            try:
                while True:
                    file.write(bytes(size))
            except OSError:
                continue
        os.fsync(file.fileno())
    return filler


@contextmanager
def no_room(directory: Path) -> Iterator[None]:
    """Fills the file system *directory* lies on. Only for one that is there for this."""
    filler = fill_disk(directory)
    try:
        yield
    finally:
        filler.unlink()
