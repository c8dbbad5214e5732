"""Takes a call about saved files to a reader on this node, or to the node that is to have one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from novacron.api.errors import ForbiddenError
from novacron.api.operations.operation import Group
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.saved_files.component import SavedFiles

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.frame.peers import Node
    from novacron.orchestration.saved_files import requests
    from novacron.orchestration.saved_files.reader import Reader

DISK_FIELDS: Final = "vm:vm source:backup snapshot target at site_copy:closed site:closed"


class SavedFileCalls(Group):
    """What the operations share with the download, which is a stream."""

    async def _reader_for(self, caller: Caller, request: requests.OfSavedDisks) -> Reader | Node:
        """Return the reader for the request's disks, which may be starting, or the node to ask."""
        from novacron.orchestration.saved_files.search import Elsewhere

        if request.site_copy and caller.scope.usable is not None:
            raise ForbiddenError(
                "reading the files of another site's copies is not allowed",
                why="they belong to no project of this site, and the caller is confined to some",
            )
        files = await self._use(SavedFiles)
        found = await files.search.find(request, caller.scope.usable, may_forward=not caller.here)
        if isinstance(found, Elsewhere):
            return (await self._use(Nodes)).neighbours.find(found.node)
        caller.facts.update(name=found.vm_name, disks=found.title)
        return await files.readers.get(found, is_member=caller.scope.usable is not None)

    async def _forward(
        self,
        node: Node,
        name: str,
        caller: Caller,
        request: requests.ListSavedVolumes | requests.ListSavedFolder,
    ) -> object:
        forwarder = (await self._use(Nodes)).forwarder
        return await forwarder.forward(
            node, name, request, caller.principal, extra_seconds=request.wait, facts=caller.facts
        )

    async def _list_volumes(
        self, caller: Caller, request: requests.ListSavedVolumes
    ) -> responses.SavedVolumeList:
        found = await self._reader_for(caller, request)
        if isinstance(found, tuple):
            response = await self._forward(found, "saved.volumes", caller, request)
            return cast("responses.SavedVolumeList", response)
        return await found.list_volumes(request.wait)

    async def _list_folder(
        self, caller: Caller, request: requests.ListSavedFolder
    ) -> responses.SavedFolder:
        found = await self._reader_for(caller, request)
        if isinstance(found, tuple):
            response = await self._forward(found, "saved.folder", caller, request)
            return cast("responses.SavedFolder", response)
        return await found.list_folder(request)
