"""Sets the congestion control that ``acp.algorithms`` chooses on a socket, and reads it back."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import trio

from novacron._native import tcp
from novacron.dwcp.acp import algorithms
from novacron.dwcp.acp.algorithms import CHOICES, DCTCP, PathClass, Policy
from novacron.environment.path import PathMeasure
from novacron.errors import NativeError
from novacron.parsing.address import is_loopback
from novacron.record import Record

logger = logging.getLogger("novacron.dwcp")

PERMITTED_TTL_SECONDS: Final = 60.0
"""How long the permitted algorithms are cached; modules and sysctls can change."""


class CongestionChoice(Record):
    wanted: str
    got: str
    why: str
    """Why *got* differs from *wanted*; empty if they match."""
    path: str = ""


class CongestionControl:
    """Sets congestion control on data sockets and records the last choice for ``status``.

    Without the C extension, connections keep the kernel default.

    Args:
      setting: ``dwcp.amst.congestion``.
      dctcp: ``dwcp.acp.dctcp``.
      path: Returns the measurements of the path to a peer.
      mode_of: Returns the network mode that holds for a peer.
    """

    def __init__(
        self,
        setting: str,
        *,
        dctcp: str = "off",
        path: Callable[[str], PathMeasure | None] = lambda peer: None,
        mode_of: Callable[[str], str] = lambda peer: "auto",
    ) -> None:
        self._setting = setting
        self._dctcp = dctcp == "auto"
        self._path = path
        self._mode_of = mode_of
        self._permitted: frozenset[str] = frozenset()
        self._permitted_until = float("-inf")
        self._warned = ""
        self.last: CongestionChoice | None = None

    def rate(self, peer: str) -> int:
        """Return the recent delivery rate to *peer* in bytes per second, or 0 if unknown."""
        found = self._path(peer)
        return found.rate_bps if found is not None else 0

    def classify(self, peer: str, host: str) -> PathClass:
        """Classify the path to *peer* (a node id, or empty) at address *host*."""
        return algorithms.choose_for_path(
            self._path(peer), is_loopback(host), self._algorithm_policy(peer)
        )

    def apply(self, fd: int, host: str, peer: str = "") -> CongestionChoice:
        """Set a socket's congestion control before ``connect``; on failure, keep the default."""
        path = self.classify(peer, host)
        return self._record_chosen_algorithm(self._set_algorithm(fd, path.congestion, path))

    def confirm(self, fd: int, choice: CongestionChoice, peer: str) -> CongestionChoice:
        """Switch a newly connected socket away from DCTCP if the connection is unfit for it."""
        if not choice.got.startswith(DCTCP):
            return choice
        wanted, why = self._dctcp_or_fallback(fd, peer)
        if not why:
            return choice
        path = PathClass(choice.path, wanted, why)
        return self._record_chosen_algorithm(
            self._set_algorithm(fd, wanted, path)._replace(wanted=choice.wanted, why=why)
        )

    def accept(self, fd: int, host: str, peer: str, requested: str) -> CongestionChoice:
        """Set an accepted socket's congestion control, given the peer's (empty if unknown)."""
        path = self.classify(peer, host)
        wanted, why = self.negotiate(requested, peer, host)
        got = wanted
        if wanted == DCTCP:
            got, unfit = self._dctcp_or_fallback(fd, peer)
            why = unfit or why
        choice = self._set_algorithm(fd, got, path)
        return self._record_chosen_algorithm(
            choice._replace(
                wanted=requested if requested in CHOICES else wanted, why=choice.why or why
            )
        )

    def negotiate(self, requested: str, peer: str, host: str) -> tuple[str, str]:
        """Return the algorithm for accepted connections, and why it is not the requested one."""
        short = algorithms.is_short_and_clean(self._path(peer))
        return algorithms.choose_for_accepted(
            requested, self.classify(peer, host), short, self._algorithm_policy(peer)
        )

    def prepare_listener(self, fd: int) -> str:
        """Enable DCTCP on a listening socket; return the reason if that is not possible.

        The kernel negotiates ECN with DCTCP clients only if the listener uses DCTCP too.
        """
        policy = self._algorithm_policy("")
        if policy.setting != "auto" or not policy.dctcp:
            return "dwcp.acp.dctcp is off" if policy.setting == "auto" else ""
        if DCTCP not in policy.permitted:
            return "this process may not use dctcp"
        return self._set_algorithm(fd, DCTCP, PathClass("", DCTCP, "")).why

    def _dctcp_or_fallback(self, fd: int, peer: str) -> tuple[str, str]:
        """Choose DCTCP if the connection suits it, else another algorithm, with the reason."""
        try:
            found = tcp.info(fd)
        except NativeError as exc:
            return "", exc.what
        rtt = found.min_rtt_us if found.rtt_us else 0
        measured = bool(algorithms.is_short_and_clean(self._path(peer)))
        return algorithms.confirm_algorithm(
            DCTCP, ecn=found.ecn, rtt_us=rtt, measured=measured, policy=self._algorithm_policy(peer)
        )

    def _algorithm_policy(self, peer: str) -> Policy:
        """Return the policy for choosing the TCP congestion control used with *peer*."""
        if self._setting == "auto" and trio.current_time() >= self._permitted_until:
            self._permitted_until = trio.current_time() + PERMITTED_TTL_SECONDS
            self._permitted = _permitted_congestion_controls()
        return Policy(self._setting, self._dctcp, self._mode_of(peer), self._permitted)

    def _set_algorithm(self, fd: int, wanted: str, path: PathClass) -> CongestionChoice:
        why = ""
        try:
            if wanted:
                tcp.set_algorithm(fd, wanted)
        except NativeError as exc:
            why = exc.why or exc.what
        try:
            got = tcp.get_algorithm(fd)
        except NativeError:
            got = ""
        return CongestionChoice(wanted or got, got, why, path.name)

    def _record_chosen_algorithm(self, choice: CongestionChoice) -> CongestionChoice:
        if choice.why and self._setting != "auto" and choice.wanted != self._warned:
            self._warned = choice.wanted
            logger.warning(
                "cannot use congestion control %s: %s",
                choice.wanted,
                choice.why,
                extra={"got": choice.got},
            )
        self.last = choice
        return choice


def _permitted_congestion_controls() -> frozenset[str]:
    try:
        return frozenset(name for name in CHOICES if tcp.is_permitted(name))
    except NativeError:
        return frozenset()
