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

from bench.backends.proxy import Proxy
from bench.harness import BenchError
from bench.servers.postgresql import PostgreSQL

_TIMEOUT_SECONDS = 300.0
_POLL_SECONDS = 0.02
_SETTINGS = {
    # Lets pg_rewind roll a former primary back to the point of divergence.
    "wal_log_hints": "on",
    "wal_keep_size": "'256MB'",
    "hot_standby": "on",
    # Reconnect quickly: the default of five seconds would dominate a round.
    "wal_retrieve_retry_interval": "'200ms'",
}
_SYNC_STANDBY_SETTING = "synchronous_standby_names"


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
        self._proxies: dict[int, Proxy] = {}
        """The replication proxy in front of each server, by server port."""
        self.needs_rejoin = False

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            self.primary = stack.enter_context(
                PostgreSQL(settings=_SETTINGS, durable=self._durable)
            )
            self._start_proxy(stack, self.primary)
            self.standby = stack.enter_context(
                PostgreSQL(
                    settings=_SETTINGS,
                    durable=self._durable,
                    standby_of=self.primary,
                    proxy_port=self._proxies[self.primary.port].port,
                )
            )
            self._start_proxy(stack, self.standby)
            self._wait_replicating()
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._stack.close()

    def _start_proxy(self, stack: contextlib.ExitStack, server: PostgreSQL) -> None:
        proxy = Proxy(("127.0.0.1", server.port), rtt=self._rtt)
        self._proxies[server.port] = stack.enter_context(proxy)

    def promote(self) -> None:
        """Promote the standby to a primary with no synchronous standby, and wait for it."""
        self.needs_rejoin = True
        self.standby.promote()
        self.primary, self.standby = self.standby, self.primary
        if self.synchronous:
            self.primary.set(_SYNC_STANDBY_SETTING, "")

    def stall(self) -> None:
        """Hold replication traffic in the proxies until it is dropped or :meth:`partition`."""
        for proxy in self._proxies.values():
            proxy.mode("silent")

    def drop_in_flight(self) -> None:
        """Drop the replication traffic in flight, then forward normally again."""
        for proxy in self._proxies.values():
            proxy.reset_connections()
            proxy.mode("pass")

    def partition(self) -> None:
        """Block all traffic between the two servers until :meth:`rejoin`."""
        self.needs_rejoin = True
        for proxy in self._proxies.values():
            proxy.mode("refuse")
            proxy.reset_connections()

    def rejoin(self) -> None:
        """Make the former primary a standby and wait until it replicates, or raise BenchError."""
        for proxy in self._proxies.values():
            proxy.mode("pass")
        self.standby.kill()
        self.standby.follow(self.primary, proxy_port=self._proxies[self.primary.port].port)
        self.standby.start()
        self._wait_replicating()
        self.needs_rejoin = False

    def _wait_replicating(self) -> None:
        self._wait_standby_state("state = 'streaming'")
        if self.synchronous:
            self.primary.set(_SYNC_STANDBY_SETTING, "*")
            self._wait_standby_state("sync_state = 'sync'")

    def _wait_standby_state(self, condition: str) -> None:
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        query = f"SELECT count(*) FROM pg_stat_replication WHERE {condition}"
        while self.primary.psql(query, database="postgres") != "1":
            if time.monotonic() > deadline or not self.standby.running:
                raise BenchError(
                    f"the standby is not replicating:\n{self.standby.log.read_text()[-2000:]}"
                )
            time.sleep(_POLL_SECONDS)

    def start_split_brain(self) -> None:
        """Restart the former primary without a standby, so that both servers accept writes."""
        self.standby.set_offline(_SYNC_STANDBY_SETTING, "")
        self.standby.start()
