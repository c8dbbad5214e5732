"""Reading from a node across its restart or a gateway's outage, and following transfers that way."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from novacron.cli.client import (
    NodeClient,
    NodeNotRunningError,
    NodeUnreachableError,
    client_for,
)
from novacron.cli.client_errors import GatewayError
from novacron.cli.output.progress import ENDED, Screen, View
from novacron.errors import ApiError

if TYPE_CHECKING:
    import argparse

T = TypeVar("T")

POLL = 0.25
"""Seconds between two looks: a bar moves smoothly, and it is a tenth of what api.rate_limit allows."""

PATIENCE = 120.0
"""Seconds to wait for a node that went away. A boot takes at most ``boot.deadlines.total``, 30 s,
and a service manager pauses before it tries again."""

RETRY = 0.5


class Follower:
    """Asks the node, and asks again when it was away. For reads only: a change is never sent twice.

    Args:
      say: Gets a sentence when the node goes away and when it is back.
    """

    def __init__(self, args: argparse.Namespace, say: Callable[[str], None]) -> None:
        self._args = args
        self.say = say
        self.client: NodeClient = client_for(args)

    def get(self, path: str, doing: str | None = None) -> Any:
        """The answer to ``GET``, from this run of the node or the next.

        Raises:
          ApiError: it refused, or was away for longer than :data:`PATIENCE` seconds.
        """
        return self.patiently(lambda: self.client.get(path, doing))

    def first(self, ask: Callable[[], T]) -> T:
        """A command's first call. A wrong address is an error at once, but a gateway that answers for
        its node is waited for. Raises as :meth:`get`."""
        try:
            return ask()
        except GatewayError as error:
            return self._wait(ask, error)

    def patiently(self, ask: Callable[[], T]) -> T:
        """Call *ask* until the node answers. Raises as :meth:`get`."""
        try:
            return ask()
        except (NodeUnreachableError, NodeNotRunningError) as error:
            return self._wait(ask, error)

    def reopening(self, session: Callable[[], T], most_cuts: float) -> T:
        """Run *session*, which opens a stream, anew after each of up to *most_cuts* cuts.

        Raises:
          ApiError: as :meth:`get`, or the stream broke for another reason.
        """
        from novacron.cli.streams import StreamCutError

        cuts, deadline = 0, None
        while True:
            try:
                return session()
            except StreamCutError as error:
                cuts += 1
                if cuts > most_cuts:
                    raise
                deadline = self._announce(error)
            except NodeUnreachableError as error:
                if deadline is None and isinstance(error, GatewayError):
                    deadline = self._announce(error)
                elif deadline is None or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY)
            with suppress(NodeNotRunningError):
                self.client = client_for(self._args)

    def _announce(self, error: ApiError) -> float:
        """Say that the node is waited for; returns until when."""
        self.say(f"{error.what}: {error.why}; waiting up to {PATIENCE:g} s for it")
        return time.monotonic() + PATIENCE

    def _wait(self, ask: Callable[[], T], error: ApiError) -> T:
        deadline = self._announce(error)
        while True:
            time.sleep(RETRY)
            try:
                # Anew each time: a node that takes a free port is elsewhere after a restart.
                self.client = client_for(self._args)
                answer = ask()
            except (NodeUnreachableError, NodeNotRunningError):
                if time.monotonic() > deadline:
                    raise
            else:
                self.say("the node is back")
                return answer

    def views(self, ids: Sequence[str]) -> list[View]:
        """The transfers *ids*; all under way when there are none."""
        if not ids:
            return list(self.get("transfers?state=active")["transfers"])
        return [self.get(f"transfers/{id}") for id in ids]


def follow(
    follower: Follower,
    ids: Sequence[str],
    screen: Screen,
    each: Callable[[View], None] = lambda view: None,
) -> list[View]:
    """Show the transfers *ids* until all have ended; returns how they ended.

    Without *ids* it is all that are under way now or start before these have ended.

    Args:
      each: Called with every view that differs from the one before.
    """
    last: dict[str, View] = {}
    while True:
        views = follower.views(ids)
        if not ids:
            # Those that left the list of active ones have ended: look at each a last time.
            here = {view["id"] for view in views}
            gone = [id for id, view in last.items() if id not in here and not _ended(view)]
            views += follower.views(gone) if gone else []
        for view in views:
            if last.get(view["id"]) != view:
                last[view["id"]] = view
                each(view)
        screen.show([view for view in last.values() if ids or not _ended(view)])
        if all(_ended(view) for view in last.values()):
            return list(last.values())
        time.sleep(POLL)


def _ended(view: View) -> bool:
    return view["state"] in ENDED
