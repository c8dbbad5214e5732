"""Tells paired sites which VM spec version this node supports, and asks for theirs."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.peer_calls import Empty, ask_each
from novacron.orchestration.frame.spec_versions import SPEC_VERSION_CALL, SpecVersion
from novacron.orchestration.sites.pairing.site_peers import SiteCaller, Sites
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
        unknown = [id for id in ids if self._versions.get(id, 0) < version]
        await ask_each(unknown, self._ask, limit_seconds=ANSWER_SECONDS)
        if any(self._versions.get(id, version) < version for id in ids):
            return False
        return all(id in self._versions for id in ids) or None

    async def _ask(self, pairing: str) -> None:
        peers = self._sites.peers(pairing)
        stated, failures = await SPEC_VERSION_CALL.call_each(peers, peers.round_trips(), Empty())
        if stated and not failures:
            self._versions[pairing] = min(response.version for response in stated.values())


async def _own_version(caller: SiteCaller, request: Empty) -> SpecVersion:
    return SpecVersion(version=SPEC_VERSION)
