"""Seals the secrets of the backup targets that were added before every node could open them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.cluster.state.errors import StateError
from novacron.cluster.state.sealing.service import SEALING
from novacron.orchestration.backups.records import TARGETS, Target
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller

if TYPE_CHECKING:
    from novacron.cluster.state.sealing.service import ClusterSecrets


async def seal_target(secrets: ClusterSecrets, target: Target) -> Target:
    return target.with_sealed_secrets(await secrets.seal(target.secrets_text(), target.context))


class TargetSecrets:
    def __init__(self, cluster: ClusterRecords) -> None:
        self._cluster = cluster
        self.controller = Controller(
            "encrypt the secrets of backup targets",
            self._reconcile,
            keys=lambda: cluster.view(TARGETS),
            watches=[
                cluster.watch(TARGETS),
                cluster.watch(SEALING, lambda key: cluster.view(TARGETS)),
            ],
            after=cluster.wait_synchronized,
            expected=(StateError,),
        )

    async def _reconcile(self, name: str) -> None:
        if (target := self._cluster.view(TARGETS).get(name)) is None:
            return
        secrets = await self._cluster.secrets()
        if target.sealed:
            # Now, because the other nodes may be gone when the target is needed.
            await secrets.fetch_key(target.sealed)
        elif secrets.is_enabled:
            sealed = await seal_target(secrets, target)
            collections = await self._cluster.start()
            await collections.update(TARGETS, name, lambda now: sealed if now == target else now)
