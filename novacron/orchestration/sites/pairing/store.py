"""The cluster's pairings, with what this node has learned of the partners' CAs since."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import trio

from novacron.errors import SecurityError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing, PartnerTrust
from novacron.orchestration.sites.pairing.errors import revoked_error, unreachable_error
from novacron.orchestration.sites.pairing.trust import root_hashes
from novacron.pacing.rates import Buckets
from novacron.security import AuditLog
from novacron.vm.errors import VmNotFoundError

log = logging.getLogger("novacron.sites")

WRITE_BURST: Final = 64
WRITE_SECONDS: Final = 30.0
"""After a burst, what a partner reports causes one write to the quorum in this time."""


class PairingStore:
    def __init__(self, cluster: ClusterRecords, audit: AuditLog) -> None:
        self._cluster = cluster
        self._audit = audit
        self._writes = Buckets(1 / WRITE_SECONDS, WRITE_BURST)
        self._unaudited: dict[str, PartnerTrust] = {}
        """By the site's name."""
        self._learned: dict[str, PartnerTrust] = {}
        """By wire id. A revocation applies at once, although recording it needs a quorum."""

    def all(self) -> list[Pairing]:
        return sorted(self._cluster.view(PAIRINGS).values(), key=lambda one: one.name)

    def find(self, reference: str) -> Pairing | None:
        """Return the pairing with this name or id."""
        view = self._cluster.view(PAIRINGS)
        by_name = view.get(reference.strip().lower())
        return by_name or next((one for one in view.values() if one.id == reference), None)

    def get(self, reference: str) -> Pairing:
        if (found := self.find(reference)) is None:
            raise not_found_error(reference)
        return found

    def paired(self, reference: str) -> Pairing:
        """Return a pairing that is in use, or raise why it is not."""
        pairing = self.get(reference)
        if pairing.state == "revoked":
            raise revoked_error(pairing.name)
        if pairing.state == "invited":
            raise unreachable_error(pairing.name, "it has not run `novacron site join` yet")
        return pairing

    async def load(self) -> None:
        """Wait for the saved records of a node that has just started."""
        await self._cluster.load()

    async def read_all(self) -> list[Pairing]:
        """Return the pairings as the quorum has them. Raises StateError."""
        return list((await (await self._cluster.start()).read_all(PAIRINGS)).values())

    async def update(
        self, name: str, change: Callable[[Pairing | None], Pairing | None]
    ) -> Pairing | None:
        return await (await self._cluster.start()).update(PAIRINGS, name, change)

    def trust(self, pairing: Pairing) -> PartnerTrust:
        learned = self._learned.get(pairing.wire_id)
        return pairing.trust if learned is None else pairing.trust.merged(learned)

    def learn(self, pairing: Pairing, news: PartnerTrust) -> None:
        """Apply newer CAs and revocations here, and record them for the other nodes."""
        known = self.trust(pairing)
        learned = known.merged(news)
        if learned == pairing.trust:
            return
        self._learned[pairing.wire_id] = learned
        if learned.roots != known.roots:
            self._unaudited[pairing.name] = learned
        if self._writes.take(pairing.wire_id, trio.current_time()):
            return  # The next report tries again.

        def add(now: Pairing | None) -> Pairing | None:
            if now is None or now.wire_id != pairing.wire_id:
                return now
            return now.model_copy(update={"trust": now.trust.merged(learned)})

        self._cluster.publish(PAIRINGS, pairing.name, add)

    async def audit_changes(self) -> None:
        """Record the partners' CAs that have changed since the last call."""
        changed, self._unaudited = self._unaudited, {}
        for name, trust in changed.items():
            details = {"authorities": " ".join(root_hashes(trust))}
            log.info("the CAs of site %s have changed", name, extra=details)
            try:
                await self._audit.append("site.trust", f"site:{name}", name, details=details)
            except SecurityError as exc:
                log.error("cannot record the CAs of site %s in the audit log: %s", name, exc)


def not_found_error(reference: str) -> VmNotFoundError:
    return VmNotFoundError(
        f"site {reference} not found",
        remedy="list the sites with `novacron site list`, or pair with one by `novacron site add`",
        missing="site",
    )
