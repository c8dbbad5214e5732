"""Operations on the cluster state."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING

import trio

from novacron.api.errors import NotHereError
from novacron.api.operations.operation import Group, closed, operation
from novacron.cluster.state.backup_file import backup_restore_error
from novacron.orchestration.nodes.component import Nodes

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.cluster.state.component import StateComponent
    from novacron.cluster.state.record_kinds import RecordKinds


class SharedState(Group):
    @operation("cluster.read", "GET /cluster")
    @closed()
    async def status(self, caller: Caller, request: requests.Nothing) -> responses.ClusterView:
        """Get the cluster's voters, leader and mode, and the effect of losing a node now."""
        view, trust = await self._state.describe(), self._services.trust
        if trust is not None and trust.available:
            view["authority"] = await trust.describe_authority()
        return view

    @operation("cluster.recover", "POST /cluster/recover")
    @closed()
    async def recover(
        self, caller: Caller, request: requests.RecoverCluster
    ) -> responses.ClusterView:
        """Recover the cluster state from this node after most voters are permanently lost. Refused
        while another voter is running, or without `others_stay_off`."""
        return await self._state.recover(
            others_stay_off=request.others_stay_off, start_over=request.start_over
        )

    @operation("cluster.scrub", "POST /cluster/scrub")
    @closed()
    async def scrub(self, caller: Caller, request: requests.Nothing) -> responses.TaskStarted:
        """Erase the secrets that earlier releases left unencrypted in the files of this node's etcd.
        The task's result has `files`, the number of files that held any."""
        return self._task_response(await (await self._use(Nodes)).scrubs.submit(str(caller)))

    @operation("cluster.backup", "POST /cluster/backup")
    @closed()
    async def backup(
        self, caller: Caller, request: requests.BackUpCluster
    ) -> responses.ClusterBackupPart:
        """Download a backup of the cluster's records, one part per request. Repeat with the id and
        the next offset until the file is complete."""
        backups = await self._state.backups()
        return await backups.download(request.id, request.offset, await _record_kinds())

    @operation("cluster.upload_backup", "POST /cluster/restore/parts", action="cluster.restore")
    @closed()
    async def upload(
        self, caller: Caller, request: requests.UploadClusterBackup
    ) -> responses.ClusterBackupUpload:
        """Upload the next part of a backup file to restore. The file is limited to 64 MiB."""
        from novacron.cluster.state.backup import CHUNK_BYTES

        try:
            data = base64.b64decode(request.data, validate=True)
        except ValueError:
            raise backup_restore_error(
                "a part of the file is invalid base64", "encode the data without line breaks"
            ) from None
        id = (await self._state.backups()).upload(request.id, request.offset, data)
        caller.target = f"upload:{id}"
        limit = self._services.configuration.loaded.settings.api.max_request_bytes
        # Leaves room for base64 and the other fields.
        return {"id": id, "part_bytes": min(CHUNK_BYTES, limit // 2)}

    @operation("cluster.restore", "POST /cluster/restore", dry_run="on request")
    @closed()
    async def restore(
        self, caller: Caller, request: requests.RestoreCluster
    ) -> responses.ClusterRestore:
        """Restore the records of an uploaded backup that are missing from the cluster state.
        Existing records are kept, no VM is started, and revocations stay in effect. Backup
        schedules return paused, and site protections with the longest history."""
        caller.target = f"{'dry-run' if request.dry_run else 'backup'}:{request.id}"
        backups = await self._state.backups()
        if not request.dry_run:
            await self._services.use_logins().accounts.delete_logins_without_rights()
        return await backups.restore(
            request.id,
            await _record_kinds(),
            dry_run=request.dry_run,
            with_tokens=request.with_tokens,
        )

    @property
    def _state(self) -> StateComponent:
        """Return the cluster state component, or raise NotHereError if it is unavailable."""
        state = self._services.state
        if state is None or not state.available:
            raise NotHereError(
                "the cluster state is unavailable on this node",
                why="the state component is not running",
                remedy="run `novacron components` to see why",
            )
        return state


async def _record_kinds() -> RecordKinds:
    from novacron.api.operations.record_kinds import record_kinds

    return await trio.to_thread.run_sync(record_kinds)
