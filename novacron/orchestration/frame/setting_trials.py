"""Tries a setting of the cluster, such as a backup target, on the nodes that will need it.

A trial follows the change and refuses nothing: the operator may be about to prepare the other hosts.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, Peers, UnknownRequestError
from novacron.pacing.timeouts import hang_timeout

TRIAL_SECONDS: Final = hang_timeout(15.0)
RESPONSE_MARGIN_SECONDS: Final = 2.0
"""Left of the call's own time, so that a slow node cannot fail a change that has been made."""


class TrySetting(PeerMessage):
    name: str


class Trial(PeerMessage):
    problem: str = ""
    """Why the node cannot use the setting; empty if it can."""


def problem_of(error: NovaCronError) -> str:
    return "; ".join(filter(None, (error.why or error.what, error.remedy)))


async def try_on_nodes(
    nodes: Iterable[Node], attempt: Callable[[Node], Awaitable[str]], what: str
) -> list[str]:
    """Return a warning for the nodes that cannot use *what*, and for those that were not tried.

    *attempt* returns a node's problem. Nodes with the same problem share a warning.
    """
    left = trio.current_effective_deadline() - trio.current_time() - RESPONSE_MARGIN_SECONDS
    problems, failures = await ask_each(
        nodes, attempt, limit_seconds=max(0.0, min(TRIAL_SECONDS, left))
    )
    unable = {node: problem for node, problem in problems.items() if problem}
    untried = {node: _why_untried(error) for node, error in failures.items()}
    return [f"{names} cannot use {what}: {why}" for why, names in _names_by_text(unable)] + [
        f"{what} was not tried on {names}: {why}" for why, names in _names_by_text(untried)
    ]


class SettingTrials:
    """Serves *call* with *try_here*, which gets a setting's name and raises if it is unusable."""

    def __init__(
        self,
        peers: Peers,
        call: PeerCall[TrySetting, Trial],
        try_here: Callable[[str], Awaitable[object]],
        *,
        at_once: int = 64,
    ) -> None:
        self._peers = peers
        self._call = call
        self._try_here = try_here
        self._turns = trio.CapacityLimiter(at_once)
        call.serve(peers, self._serve)

    async def run(self, name: str, what: str, own: Node | None = None) -> list[str]:
        """Try a stored setting on the other nodes, and on *own* if given; return the warnings."""
        request = TrySetting(name=name)

        async def attempt(node: Node) -> str:
            async with self._turns:
                if node == own:
                    return (await self._serve(node.id, request)).problem
                return (await self._call.call(self._peers, node.id, request)).problem

        return await try_on_nodes([*filter(None, [own]), *self._peers.all_nodes()], attempt, what)

    async def _serve(self, node: str, request: TrySetting) -> Trial:
        try:
            await self._try_here(request.name)
        except NovaCronError as exc:
            return Trial(problem=problem_of(exc))
        return Trial()


def _why_untried(error: NovaCronError) -> str:
    if isinstance(error, UnknownRequestError):
        return "an earlier release cannot try it"
    return "no response" if isinstance(error, NetworkError) else error.what


def _names_by_text(texts: dict[Node, str]) -> list[tuple[str, str]]:
    names = defaultdict(list)
    for node in sorted(texts, key=lambda node: node.name):
        names[texts[node]].append(node.name)
    return [(text, ", ".join(found)) for text, found in names.items()]
