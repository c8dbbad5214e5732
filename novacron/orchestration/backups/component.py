"""The component for backups, their targets and their schedules."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

import trio

from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.networks.component import GuestNetworks
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.images.component import VmImages
from novacron.security import Security
from novacron.vm.storage.backup_chains import ATTACHMENTS_DIRECTORY, restored_chains

if TYPE_CHECKING:
    from novacron.orchestration.backups.wiring import BackupServices
    from novacron.orchestration.host.hooks import RestoredVm


class Backups(Feature["BackupServices"]):
    name: ClassVar[str] = "backups"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = (
        "backup.lock_holders",
        "backup.probe",
        "restore.survey",
        "restore.begin",
        "restore.watch",
        "restore.cancel",
        "restore.relink",
    )

    def __init__(
        self,
        orchestration: Orchestration,
        nodes: Nodes,
        storage: Storage,
        images: VmImages,
        networks: GuestNetworks,
        security: Security | None,
    ) -> None:
        super().__init__(orchestration, nodes, storage, images, networks)
        self._security = security
        self._provide(orchestration.hooks.live_restores, lambda services: services.live_copies)
        self._promise(lambda services: services.backup_promises.of)
        orchestration.hooks.schedule_names.provide(self._schedule_names)
        orchestration.hooks.schedules_lost_by.provide(self._schedules_lost_by)

    async def is_needed_by_running_vms(self) -> bool:
        """A QEMU that reads from a backup is waiting for its server."""
        if any(map(restored_chains, self.host.inventory.vms.values())):
            return True
        attachments = self.context.data.root / ATTACHMENTS_DIRECTORY
        return await trio.to_thread.run_sync(lambda: any(attachments.glob("*.json")))

    def build(self) -> BackupServices:
        from novacron.orchestration.backups.wiring import BackupServices

        return BackupServices(
            self.host,
            self.context,
            self._services_of(Nodes),
            self._services_of(Storage),
            self._services_of(VmImages),
            self._services_of(GuestNetworks),
            cluster_id=self._cluster_id,
        )

    def _schedule_names(self) -> list[str]:
        from novacron.orchestration.backups.schedule_index import ScheduleIndex

        return [*ScheduleIndex.of(self.context.cluster)]

    def _schedules_lost_by(self, restore: RestoredVm) -> list[str]:
        from novacron.orchestration.backups.schedule_notes import notes_on_restore

        return notes_on_restore(self.context.cluster, restore)

    def _cluster_id(self) -> str:
        return self._security.certificates.cluster_hashes()[0][:32] if self._security else ""
