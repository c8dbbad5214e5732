"""Reports the networks that are down towards nodes which still answer on the other one."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable
from typing import Final, get_args

from novacron.network.members import Members
from novacron.network.metrics import PATHS_DOWN
from novacron.network.outage_location import ALL_NODES
from novacron.network.paths import Paths
from novacron.network.session import PeerSession
from novacron.protocol.multipath import PathName
from novacron.protocol.states import State

logger = logging.getLogger("novacron.network")

SILENT_SECONDS: Final = 4.0
"""A node that is silent on its other path for this long is down itself."""
GRACE_SECONDS: Final = 5.0
"""Longer, so that a node which loses one link after the other is not reported."""
MAX_NAMES: Final = 8
_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,63}")
"""What system.name allows. A peer can send any text, and this becomes a metric's label."""


def is_open(session: PeerSession) -> bool:
    return session.outcome is None and session.protocol.state is State.OPEN


class PathOutages:
    """*listen_problem* returns why this node does not listen on its second address."""

    def __init__(self, members: Members, paths: Paths, listen_problem: Callable[[], str]) -> None:
        self._members = members
        self._paths = paths
        self._listen_problem = listen_problem
        self._down_since: dict[tuple[PathName, str], float] = {}
        self._reported: dict[PathName, str] = {}
        """The nodes towards which each network is down, as text."""

    @property
    def is_calm(self) -> bool:
        """Whether all paths work, so that time alone changes nothing."""
        return not self._down_since and not self._reported

    def problems(self) -> list[str]:
        """Return a sentence for each fault, for the node's condition."""
        found = [
            f"the {name} network is down towards {nodes}" for name, nodes in self._reported.items()
        ]
        return [*found, problem] if (problem := self._listen_problem()) else found

    def review(self, sessions: Iterable[PeerSession], now: float) -> bool:
        """Update the reports; return whether a network has just failed towards several nodes."""
        before, self._down_since = self._down_since, {}
        silent = set()
        for session in sessions:
            node_id = session.node_id
            if session.multipath and session.multipath.silent_seconds() > SILENT_SECONDS:
                silent.add(node_id)
            for path in self._paths.to(node_id):
                if not path.is_up:
                    self._down_since[path.name, node_id] = before.get((path.name, node_id), now)
        is_spreading = False
        for name in get_args(PathName):
            since = {node: at for (one, node), at in self._down_since.items() if one == name}
            lasting = {node for node, at in since.items() if now - at >= GRACE_SECONDS}
            is_spreading |= now in since.values() and len(since) - len(lasting) > 1
            self._report(name, lasting - silent)
        return is_spreading

    def withdraw(self) -> None:
        """Remove the metrics, as this node no longer watches its paths."""
        for name, nodes in self._reported.items():
            PATHS_DOWN.remove(name, nodes)
        self._reported = {}

    def _report(self, name: PathName, node_ids: set[str]) -> None:
        nodes = self._format_nodes(node_ids)
        if name == "second" and self._listen_problem():
            nodes = ALL_NODES
        before = self._reported.pop(name, "")
        PATHS_DOWN.remove(name, before)
        if nodes:
            self._reported[name] = nodes
            PATHS_DOWN.set(max(1, len(node_ids)), name, nodes)
        if nodes and nodes != before:
            logger.warning(
                "the %s network is down towards %s; see the runbook network-down", name, nodes
            )
        elif before and not nodes:
            logger.info("the %s network is no longer down towards any node that answers", name)

    def _format_nodes(self, node_ids: set[str]) -> str:
        names = sorted(
            name if _NAME.fullmatch(name := self._members.name_of(one)) else one[:8]
            for one in node_ids
        )
        more = len(names) - MAX_NAMES
        return ", ".join(names[:MAX_NAMES]) + (f" and {more} more" if more > 0 else "")
