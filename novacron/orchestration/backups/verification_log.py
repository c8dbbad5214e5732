"""Keeps what verifications have found in the cluster state, whichever node ran them."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from functools import partial
from typing import Final

from novacron.errors import NovaCronError
from novacron.orchestration.backups import findings
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import (
    LAST_BACKUPS,
    STATUS,
    VERIFICATIONS,
    Finding,
    Outcome,
    Target,
    Verifications,
)
from novacron.pacing import clock
from novacron.record import Record
from novacron.tasks.events import Events
from novacron.units import VmId
from novacron.vm.backups.index import MAX_CLOCK_SKEW_SECONDS, Backup, Index, plausible
from novacron.vm.backups.messages import BackupDamagedError

MAX_ERROR_LENGTH: Final = 1000


class Attempt(Record):
    """The fields of a :class:`Finding` that are known beforehand."""

    booted: bool = False
    schedule: str = ""
    run_at: float = 0.0


class VerificationLog:
    def __init__(self, library: BackupLibrary, events: Events) -> None:
        self._library = library
        self._events = events
        self._own: dict[str, Verifications] = {}
        """What this node has published, which takes until there is a quorum."""

    def of(self, target: Target, vm_id: VmId) -> tuple[Finding, ...]:
        """Return the findings on a VM's backups in *target*, oldest first."""
        key = _key(target, vm_id)
        shared = self._library.cluster.view(VERIFICATIONS).get(key)
        return _joined(target, shared, self._own.get(key)).findings

    @contextlib.asynccontextmanager
    async def reading(
        self, target: Target, backup: Backup, attempt: Attempt
    ) -> AsyncIterator[None]:
        """Record how the block, which reads all of *backup*, ends. A cancellation says nothing."""
        finding = _finding(backup).model_copy(update=attempt._asdict())
        add = partial(self._add, target, backup.vm_id, backup.vm_name, finding)
        try:
            yield
        except Exception as exc:
            if not _is_damage(exc):
                add("failed", exc)
            elif not await self._was_deleted(target, backup):
                add("damaged", exc)
            raise
        add("intact")

    @contextlib.contextmanager
    def reading_all(self, target: Target, index: Index) -> Iterator[None]:
        """Record how the block, which reads the whole target, ends, for each VM's last backup.

        restic does not say whose data is damaged, so damage puts every VM in doubt.
        """
        # A VM that has come back relies on the backups of its ancestors.
        living = {id for vm in self._library.vms() for id in (vm.id, *vm.ancestors)}
        last = {one.vm_id: one for one in plausible(index.backups, clock.wall())}

        def add(outcome: Outcome, error: Exception | None = None) -> None:
            for id in last.keys() & living:
                self._add(target, id, last[id].vm_name, _finding(last[id]), outcome, error)

        try:
            yield
        except BackupDamagedError as exc:
            add("damaged", exc)
            raise
        add("intact")

    def add_failure(self, target: Target, vm_id: VmId, attempt: Attempt, error: Exception) -> None:
        """Record that a schedule's verification did not get as far as a backup."""
        finding = Finding(at=0, outcome="failed", **attempt._asdict())
        for vm in self._library.vms():
            if vm.id == vm_id:
                self._add(target, vm.id, vm.name, finding, "failed", error)

    async def _was_deleted(self, target: Target, backup: Backup) -> bool:
        """The files of a backup that expires while it is read go missing too."""
        with contextlib.suppress(NovaCronError):
            index = await self._library.repository(target).index(backup.vm_id)
            return not index.unreadable and all(one.id != backup.id for one in index.backups)
        return False

    def _add(
        self,
        target: Target,
        vm_id: VmId,
        vm_name: str,
        finding: Finding,
        outcome: Outcome,
        error: Exception | None = None,
    ) -> None:
        now, key, earlier = clock.wall(), _key(target, vm_id), self.of(target, vm_id)
        # The order must not depend on small differences between the nodes' clocks.
        at = max(
            [now, *(one.at + 0.002 for one in earlier if one.at < now + MAX_CLOCK_SKEW_SECONDS)]
        )
        why = str(_first_cause(error))[:MAX_ERROR_LENGTH] if error else ""
        new = finding.model_copy(update={"at": at, "outcome": outcome, "error": why})
        own = Verifications(location=target.location.url, findings=(*earlier, new))
        self._own[key] = own
        self._library.cluster.publish(VERIFICATIONS, key, lambda old: _joined(target, old, own))
        self._events.publish(
            "vm", vm_id, vm_name, backup_verification=outcome, target=target.name, why=why
        )

    def drop_obsolete(self, target: str, index: Index) -> None:
        """Forget removed targets, and deleted VMs that have no backup left in *target*."""
        cluster = self._library.cluster
        known = {vm.id for vm in self._library.vms()} | {one.vm_id for one in index.backups}
        keys = {*cluster.view(VERIFICATIONS), *cluster.view(LAST_BACKUPS), *self._own}
        for key in keys if cluster.is_complete else ():
            name, _, vm_id = key.partition("/")
            if name not in self._library.targets or (name == target and vm_id not in known):
                self._own.pop(key, None)
                cluster.publish(VERIFICATIONS, key, lambda _: None)
                # The VM's status alone would vouch for a backup in a later target of that name.
                if vm_id not in cluster.view(STATUS):
                    cluster.publish(LAST_BACKUPS, key, lambda _: None)


def _key(target: Target, vm_id: VmId) -> str:
    return f"{target.name}/{vm_id}"


def _finding(backup: Backup) -> Finding:
    return Finding(at=0, outcome="failed", backup=backup.id, backup_created_at=backup.created_at)


def _joined(target: Target, *records: Verifications | None) -> Verifications:
    url = target.location.url
    found = (
        one for record in records if record and record.location == url for one in record.findings
    )
    return Verifications(location=url, findings=findings.merged(found, clock.wall()))


def _first_cause(error: Exception) -> Exception:
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


def _is_damage(error: Exception) -> bool:
    return isinstance(_first_cause(error), BackupDamagedError)
