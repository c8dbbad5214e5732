"""The component that reads single files from backups, snapshots and the copies of other sites."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from novacron.orchestration.backups.component import Backups
from novacron.orchestration.component import Orchestration
from novacron.orchestration.feature import Feature, Loads
from novacron.orchestration.sites.protection.component import SiteProtection
from novacron.orchestration.storage.component import Storage

if TYPE_CHECKING:
    from novacron.orchestration.saved_files.wiring import SavedFileServices


class SavedFiles(Feature["SavedFileServices"]):
    name: ClassVar[str] = "saved_files"
    loads: ClassVar[Loads] = Loads.AFTER_READY
    peer_calls: ClassVar[tuple[str, ...]] = ("files.offer",)

    def __init__(self, orchestration: Orchestration, storage: Storage, backups: Backups) -> None:
        super().__init__(orchestration, storage, backups)

    def build(self) -> SavedFileServices:
        from novacron.orchestration.saved_files.wiring import SavedFileServices

        return SavedFileServices(
            self.host,
            self.context,
            self._services_of(Storage),
            self._services_of(Backups),
            # Not required: backups must stay readable while the components of sites are down.
            lambda: self.orchestration.feature(SiteProtection).use(),
        )
