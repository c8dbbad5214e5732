"""Operations on the files in backups, snapshots and the copies of another site."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import members, operation
from novacron.api.operations.saved_file_calls import DISK_FIELDS, SavedFileCalls

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.saved_files import requests


class SavedFileOperations(SavedFileCalls):
    orchestrated = True

    @operation("saved.volumes", "POST /saved-files/volumes", action="vm.files", lasts="wait")
    @members(f"{DISK_FIELDS} wait")
    async def list_volumes(
        self, caller: Caller, request: requests.ListSavedVolumes
    ) -> responses.SavedVolumeList:
        """List the volumes on the disks of a backup, a snapshot or another site's copy. The first
        call starts a hidden VM that reads them, and that ends after five idle minutes."""
        return await self._list_volumes(caller, request)

    @operation("saved.folder", "POST /saved-files/folder", action="vm.files", lasts="wait")
    @members(f"{DISK_FIELDS} volume path cursor limit wait")
    async def list_folder(
        self, caller: Caller, request: requests.ListSavedFolder
    ) -> responses.SavedFolder:
        """List a page of a folder in such a volume. Symbolic links are never followed."""
        return await self._list_folder(caller, request)
