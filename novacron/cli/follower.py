"""Retries reads across a node restart or gateway outage, and follows transfers."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.cli.client import NodeClient, NodeNotRunningError, NodeUnreachableError, client_for
from novacron.cli.client_errors import GatewayError
from novacron.cli.output.progress import ENDED, Screen
from novacron.errors import ApiError
from novacron.pacing.timeouts import hang_timeout

if TYPE_CHECKING:
    import argparse

    from novacron import responses

T = TypeVar("T")

POLL_INTERVAL_SECONDS = 0.25  # Smooth enough for a bar; a tenth of what api.rate_limit allows.

RECONNECT_TIMEOUT_SECONDS = hang_timeout(120.0)
"""A boot takes at most ``boot.deadlines.total`` (30 s), and systemd waits before a restart."""

RETRY_INTERVAL_SECONDS = 0.5


class RetryingClient:
    """A node client that retries while the node is unreachable. For reads only.

    *notify* is called with a message when the node becomes unreachable and when it returns.
    """

    def __init__(self, args: argparse.Namespace, notify: Callable[[str], None]) -> None:
        self._args = args
        self.notify = notify
        self.client: NodeClient = client_for(args)

    def get(self, path: str, action: str | None = None) -> Any:
        """Send ``GET``, waiting out a node restart; raise ApiError on rejection or timeout."""
        return self.retry(lambda: self.client.get(path, action))

    def first_call(self, call: Callable[[], T]) -> T:
        """Make a command's first API call: wait out a gateway error, but not a bad address."""
        try:
            return call()
        except GatewayError as error:
            return self._retry_until_reachable(call, error)

    def retry(self, call: Callable[[], T]) -> T:
        """Repeat *call* until the node responds. Raises as :meth:`get` does."""
        try:
            return call()
        except (NodeUnreachableError, NodeNotRunningError) as error:
            return self._retry_until_reachable(call, error)

    def retry_stream(self, session: Callable[[], T], max_reconnects: float) -> T:
        """Run the streaming *session*, restarting it after up to *max_reconnects* disconnects."""
        from novacron.cli.streams import StreamDisconnectedError

        disconnects, deadline = 0, None
        while True:
            try:
                return session()
            except StreamDisconnectedError as error:
                disconnects += 1
                if disconnects > max_reconnects:
                    raise
                deadline = self._announce_wait(error)
            except NodeUnreachableError as error:
                if deadline is None and isinstance(error, GatewayError):
                    deadline = self._announce_wait(error)
                elif deadline is None or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_INTERVAL_SECONDS)
            with suppress(NodeNotRunningError):
                self.client = client_for(self._args)

    def _announce_wait(self, error: ApiError) -> float:
        """Tell the user that the node is being waited for, and return the deadline."""
        self.notify(
            f"{error.what}: {error.why}; waiting up to {RECONNECT_TIMEOUT_SECONDS:g} s for the node"
        )
        return time.monotonic() + RECONNECT_TIMEOUT_SECONDS

    def _retry_until_reachable(self, call: Callable[[], T], error: ApiError) -> T:
        deadline = self._announce_wait(error)
        while True:
            time.sleep(RETRY_INTERVAL_SECONDS)
            try:
                # A node that picks a free port has a new address after a restart.
                self.client = client_for(self._args)
                response = call()
            except (NodeUnreachableError, NodeNotRunningError):
                if time.monotonic() > deadline:
                    raise
            else:
                self.notify("reconnected to the node")
                return response

    def get_transfers(self, ids: Sequence[str]) -> list[responses.Transfer]:
        """Fetch the transfers *ids*, or all active transfers if *ids* is empty."""
        if not ids:
            active: responses.TransferList = self.get("transfers?state=active")
            return active["transfers"]
        return [self.get(f"transfers/{id}") for id in ids]


def follow_transfers(
    follower: RetryingClient,
    ids: Sequence[str],
    screen: Screen,
    on_change: Callable[[responses.Transfer], None] = lambda view: None,
) -> list[responses.Transfer]:
    """Show the progress of the transfers *ids* until all end; return their final states.

    Without *ids*, follow all active transfers, including those that start meanwhile. *on_change* is
    called with a transfer's state whenever it changes.
    """
    last: dict[str, responses.Transfer] = {}
    while True:
        views = follower.get_transfers(ids)
        if not ids:
            # Transfers that left the active list have ended: fetch their final state.
            active = {view["id"] for view in views}
            ended = [
                id
                for id, view in last.items()
                if id not in active and not _has_transfer_ended(view)
            ]
            views += follower.get_transfers(ended) if ended else []
        for view in views:
            if last.get(view["id"]) != view:
                last[view["id"]] = view
                on_change(view)
        screen.show([view for view in last.values() if ids or not _has_transfer_ended(view)])
        if all(_has_transfer_ended(view) for view in last.values()):
            return list(last.values())
        time.sleep(POLL_INTERVAL_SECONDS)


def _has_transfer_ended(view: responses.Transfer) -> bool:
    return view["state"] in ENDED
