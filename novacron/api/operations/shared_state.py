"""Operations on the state that the nodes of the cluster share."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING

from novacron.api.errors import NotHereError
from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.cluster.state.component import State


class SharedState(Group):
    @operation("cluster.read", "GET /cluster", answer="ClusterView")
    async def status(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Who keeps the state that the nodes share, who leads, why it is so, and what a lost node would
        mean now."""
        view, trust = await self._state.describe(), self._services.trust
        if trust is not None and trust.available:
            view = {**view, "authority": await trust.describe_authority()}
        return view

    @operation("cluster.recover", "POST /cluster/recover", answer="ClusterView")
    async def recover(self, caller: Caller, request: requests.RecoverCluster) -> JsonObject:
        """Go on with what this node has of the shared state, where most voters are lost for good. Refused
        while another voter runs, and without the word that the others stay off."""
        return await self._state.recover(
            others_stay_off=request.others_stay_off, start_over=request.start_over
        )

    @operation("cluster.backup", "POST /cluster/backup", answer="ClusterBackupPart")
    async def backup(self, caller: Caller, request: requests.BackUpCluster) -> JsonObject:
        """Back up the cluster's records. Ask again with the id and the next offset until all bytes of the
        file have come."""
        about, data = await (await self._state.backups()).download(request.id, request.offset)
        return {**about, "data": base64.b64encode(data).decode()}

    @operation(
        "cluster.upload_backup",
        "POST /cluster/restore/parts",
        action="cluster.restore",
        answer="ClusterBackupUpload",
    )
    async def upload(self, caller: Caller, request: requests.UploadClusterBackup) -> JsonObject:
        """Send the next part of a backup file, of 64 MiB at most, for a restore."""
        from novacron.cluster.state.backup import PART_BYTES
        from novacron.cluster.state.backup_file import refused

        try:
            data = base64.b64decode(request.data, validate=True)
        except ValueError:
            raise refused(
                "a part of the file is invalid base64", "encode it without line breaks"
            ) from None
        id = (await self._state.backups()).upload(request.id, request.offset, data)
        caller.target = f"upload:{id}"
        limit = self._services.configuration.loaded.settings.api.max_request_bytes
        # Leaves room for base64 and the other fields.
        return {"id": id, "part_bytes": min(PART_BYTES, limit // 2)}

    @operation(
        "cluster.restore", "POST /cluster/restore", answer="ClusterRestore", dry_run="on request"
    )
    async def restore(self, caller: Caller, request: requests.RestoreCluster) -> JsonObject:
        """Put back the records of an uploaded backup that the shared state lacks. Existing records stay,
        no VM is started, and nothing that is revoked becomes valid again."""
        caller.target = f"{'dry-run' if request.dry_run else 'backup'}:{request.id}"
        backups = await self._state.backups()
        return await backups.restore(
            request.id, dry_run=request.dry_run, with_tokens=request.with_tokens
        )

    @property
    def _state(self) -> State:
        """Raises NotHereError: it does not serve."""
        state = self._services.state
        if state is None or not state.available:
            raise NotHereError(
                "this node knows nothing of a shared state",
                why="its component state does not serve",
                remedy="`novacron components` says why",
            )
        return state
