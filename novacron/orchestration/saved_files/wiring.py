"""Constructs the services that read single files."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from novacron.orchestration.backups.sources import BackupSources
from novacron.orchestration.backups.wiring import BackupServices
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.saved_files.readers import Readers
from novacron.orchestration.saved_files.search import OriginSearch
from novacron.orchestration.sites.protection.wiring import ProtectionServices
from novacron.orchestration.storage.wiring import StorageServices


class SavedFileServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        storage: StorageServices,
        backups: BackupServices,
        sites: Callable[[], Awaitable[ProtectionServices]],
    ) -> None:
        sources = BackupSources("browse", backups.library, host.hypervisor)
        self.readers = Readers(host, context, sources)
        shared = storage.vms.overlays.shared
        self.search = OriginSearch(
            host, context, self.readers, backups.library, sources, shared, sites
        )

    def background_work(self) -> Sequence[BackgroundWork]:
        return (self.readers.controller,)
