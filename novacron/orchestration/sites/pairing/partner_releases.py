"""Tells paired sites which VM spec version this node supports, and asks for theirs."""

from __future__ import annotations

import contextlib
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.peer_calls import Empty
from novacron.orchestration.sites.pairing.site_peers import SiteCaller, Sites
from novacron.orchestration.spec_versions import SPEC_VERSION_CALL, SpecVersion
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.versions import SPEC_VERSION

ANSWER_SECONDS: Final = hang_timeout(2.0)


class PartnerReleases:
    def __init__(self, sites: Sites) -> None:
        self._sites = sites
        self._versions: dict[str, int] = {}
        """By pairing id: the lowest spec version that the site's nodes last stated."""
        sites.serve(SPEC_VERSION_CALL, _own_version)

    async def all_support(self, version: int) -> bool | None:
        """Return whether every paired site supports spec *version*; None if one has not said."""
        ids = [one.id for one in self._sites.pairings() if one.state == "paired"]
        with trio.move_on_after(ANSWER_SECONDS):
            async with trio.open_nursery() as nursery:
                for id in ids:
                    if self._versions.get(id, 0) < version:
                        nursery.start_soon(self._ask, id)
        if any(self._versions.get(id, version) < version for id in ids):
            return False
        return all(id in self._versions for id in ids) or None

    async def _ask(self, pairing: str) -> None:
        stated: list[int] = []

        async def ask_node(node: str) -> None:
            with contextlib.suppress(NovaCronError):
                stated.append((await SPEC_VERSION_CALL.call(peers, node, Empty())).version)

        with contextlib.suppress(NovaCronError):
            peers = self._sites.peers(pairing)
            nodes = peers.round_trips()
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(ask_node, node)
            if stated and len(stated) == len(nodes):
                self._versions[pairing] = min(stated)


async def _own_version(caller: SiteCaller, request: Empty) -> SpecVersion:
    return SpecVersion(version=SPEC_VERSION)
