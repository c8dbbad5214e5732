"""A PostgreSQL primary and standby, with fail-over and network fault operations.

    with PostgresqlPair(synchronous=True) as pair:
        pair.primary.kill()
        pair.promote()       # the standby is the primary now, and alone
        pair.rejoin()        # the old primary becomes its standby

There is no fencing: promoting one server does not stop the other.
"""

from __future__ import annotations

import contextlib
import time
from types import TracebackType
from typing import Self

from bench.harness import BenchError
from bench.proxy import Proxy
from bench.servers.postgresql import PostgreSQL

_DEADLINE = 300.0
_POLL_SECONDS = 0.02
_SETTINGS = {
    # Lets pg_rewind roll a former primary back to the point of divergence.
    "wal_log_hints": "on",
    "wal_keep_size": "'256MB'",
    "hot_standby": "on",
    # Reconnect quickly: the default of five seconds would dominate a round.
    "wal_retrieve_retry_interval": "'200ms'",
}
_NAMES = "synchronous_standby_names"


class PostgresqlPair:
    """A replicating PostgreSQL primary and standby, as a context manager.

    Args:
      synchronous: commits wait for the standby, as long as there is one.
      rtt: round-trip time between the servers, in seconds.
    """

    def __init__(self, *, synchronous: bool, rtt: float = 0.0, durable: bool = True) -> None:
        self.synchronous = synchronous
        self._rtt = rtt
        self._durable = durable
        self._stack = contextlib.ExitStack()
        self._ways: dict[int, Proxy] = {}
        """The replication proxy in front of each server, by server port."""
        self.is_apart = False

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            self.primary = stack.enter_context(
                PostgreSQL(settings=_SETTINGS, durable=self._durable)
            )
            self._make_way(stack, self.primary)
            self.standby = stack.enter_context(
                PostgreSQL(
                    settings=_SETTINGS,
                    durable=self._durable,
                    standby_of=self.primary,
                    through=self._ways[self.primary.port].port,
                )
            )
            self._make_way(stack, self.standby)
            self._wait_following()
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._stack.close()

    def _make_way(self, stack: contextlib.ExitStack, server: PostgreSQL) -> None:
        way = Proxy(("127.0.0.1", server.port), rtt=self._rtt)
        self._ways[server.port] = stack.enter_context(way)

    def promote(self) -> None:
        """Promote the standby to a primary with no synchronous standby, and wait for it."""
        self.is_apart = True
        self.standby.promote()
        self.primary, self.standby = self.standby, self.primary
        if self.synchronous:
            self.primary.set(_NAMES, "")

    def stall(self) -> None:
        """Hold replication traffic in the proxies until it is dropped or :meth:`partition`."""
        for way in self._ways.values():
            way.mode("silent")

    def lose(self) -> None:
        """Drop the replication traffic in flight, then forward normally again."""
        for way in self._ways.values():
            way.cut()
            way.mode("pass")

    def part(self) -> None:
        """Block all traffic between the two servers until :meth:`rejoin`."""
        self.is_apart = True
        for way in self._ways.values():
            way.mode("refuse")
            way.cut()

    def rejoin(self) -> None:
        """Make the former primary a standby and wait until it replicates, or raise BenchError."""
        for way in self._ways.values():
            way.mode("pass")
        self.standby.kill()
        self.standby.follow(self.primary, through=self._ways[self.primary.port].port)
        self.standby.start()
        self._wait_following()
        self.is_apart = False

    def _wait_following(self) -> None:
        self._wait("state = 'streaming'")
        if self.synchronous:
            self.primary.set(_NAMES, "*")
            self._wait("sync_state = 'sync'")

    def _wait(self, condition: str) -> None:
        give_up = time.monotonic() + _DEADLINE
        query = f"SELECT count(*) FROM pg_stat_replication WHERE {condition}"
        while self.primary.psql(query, database="postgres") != "1":
            if time.monotonic() > give_up or not self.standby.running:
                raise BenchError(
                    f"the standby is not replicating:\n{self.standby.log.read_text()[-2000:]}"
                )
            time.sleep(_POLL_SECONDS)

    def return_alone(self) -> None:
        """Restart the former primary without a standby, so that both servers accept writes."""
        self.standby.set_at_rest(_NAMES, "")
        self.standby.start()
