"""This node's readers: how many there may be, and that nothing is left of one."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

import trio

from novacron.errors import LimitError, NovaCronError, VmError
from novacron.orchestration.backups.sources import BackupSources
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.saved_files import reader_vm
from novacron.orchestration.saved_files.origins import Origin
from novacron.orchestration.saved_files.reader import Reader
from novacron.pacing import stalls
from novacron.parsing.project_names import project_of
from novacron.units import VmId
from novacron.vm.errors import VmCapacityError, VmConflictError, VmUnavailableError
from novacron.vm.file_reader import guest_files
from novacron.vm.spec import Vm

MAX_READERS: Final = 4
MAX_MEMBERS_READERS: Final = MAX_READERS - 1
"""So that an administrator always gets one."""
MAX_PROJECT_READERS: Final = 2
FAILURE_SECONDS: Final = 30.0
"""How long the error of a failed start waits for a client that polls."""
REMOVE_SECONDS: Final = 10.0
_LEFTOVERS: Final = "leftovers"


class TooManyReadersError(VmError, LimitError):
    """A node, or a project on it, has as many file readers as it may."""

    code = "vm.too_many_readers"


def make_room(readers: Sequence[Reader], origin: Origin, *, is_member: bool) -> Reader | None:
    """Return the idle reader that must end for a new one, if any. Raises TooManyReadersError."""
    project = project_of(origin.vm_name)
    of_members = [one for one in readers if one.by_member]
    own = [one for one in of_members if project_of(one.origin.vm_name) == project]
    if is_member and len(own) >= MAX_PROJECT_READERS:
        why = f"project {project} has {len(own)} file readers at work on this node"
    elif is_member and len(of_members) >= MAX_MEMBERS_READERS:
        why = f"the members of projects have {len(of_members)} file readers on this node"
    elif len(readers) >= MAX_READERS:
        why = f"this node has {len(readers)} file readers"
    else:
        return None
    if idle := [one for one in (own if is_member else readers) if one.is_idle]:
        return min(idle, key=lambda one: one.used_at)
    raise TooManyReadersError(
        origin.what,
        why=f"{why}, which is the limit",
        remedy="try again when a download has ended; a reader ends five minutes after its last use",
    )


def _free_one(readers: Sequence[Reader], origin: Origin, *, is_member: bool) -> None:
    if victim := make_room(readers, origin, is_member=is_member):
        victim.end("its file reader was idle, and another was needed")


class Readers:
    def __init__(self, host: Host, context: NodeContext, sources: BackupSources) -> None:
        self._host, self._sources = host, sources
        self._node_name = context.own.name
        self._readers: dict[str, Reader] = {}
        self._reservations: dict[str, contextlib.ExitStack] = {}
        self._failed_starts: list[Reader] = []
        self._admitting = trio.Lock()
        self.controller = Controller(
            "run file readers",
            self._reconcile,
            keys=lambda: {_LEFTOVERS, *self._readers, *sources.vm_ids()},
            watches=[sources.watch],
            workers=UNLIMITED,
        )

    def _live(self) -> list[Reader]:
        return [one for one in self._readers.values() if one.failure is None]

    def origins(self) -> list[Origin]:
        return [one.origin for one in self._live()]

    def has(self, origin: Origin) -> bool:
        return any(one.disks == origin.disks for one in self.origins())

    async def check_can_start(self, what: str, *, is_member: bool = True) -> None:
        """Raise VmError unless this node has the reader's package, and memory for one more."""
        await self._check_node(what)
        self._check_memory(what, self._stand_in(VmId(reader_vm.ID_PREFIX)), is_member=is_member)

    async def _check_node(self, what: str) -> None:
        try:
            await guest_files.find_guest()
        except VmUnavailableError as exc:
            why = f"{exc.what} on {self._node_name}"
            raise VmUnavailableError(what, why=why, remedy=exc.remedy) from exc
        if self._host.admission.cordon.active:
            raise VmConflictError(
                what,
                why=f"node {self._node_name} is cordoned or drained, and so starts no file reader",
                remedy="try again after its maintenance, or run `novacron node uncordon` there",
            )

    def _stand_in(self, id: VmId) -> Vm:
        """Return what a reader counts as in this host's capacity."""
        return Vm.model_construct(id=id, name="a file reader", memory_bytes=reader_vm.MEMORY_BYTES)

    def _check_memory(self, what: str, vm: Vm, *, is_member: bool) -> None:
        admission = self._host.admission
        if not admission.capacity.has_memory_for(vm, admission.holders(), reserve=not is_member):
            raise VmCapacityError(
                what,
                why=f"the VMs on {self._node_name} leave less than the {guest_files.MEMORY_MIB} MiB of memory that a file reader needs",
                remedy="stop or migrate a VM; `novacron nodes` shows the free memory",
            )

    async def get(self, origin: Origin, *, is_member: bool) -> Reader:
        """Return the reader of *origin*, and start it unless it runs. Raises NovaCronError."""
        if found := self._join(origin, is_member=is_member):
            return found
        await self._check_node(origin.what)
        async with self._admitting:
            if found := self._join(origin, is_member=is_member):
                return found
            _free_one(self._live(), origin, is_member=is_member)
            # They still have their memory.
            with stalls.move_on_after(REMOVE_SECONDS):
                for ending in [one for one in self._readers.values() if one.failure]:
                    await ending.removed.wait()
            reader = Reader(self._host, self._node_name, origin, by_member=is_member)
            self._check_memory(origin.what, vm := self._stand_in(reader.id), is_member=is_member)
            reservation = self._reservations[reader.id] = contextlib.ExitStack()
            reservation.enter_context(self._host.admission.reserving(vm))
            self._readers[reader.id] = reader
            self.controller.enqueue(reader.id)
            return reader

    def _join(self, origin: Origin, *, is_member: bool) -> Reader | None:
        """A member who uses an administrator's reader can keep it busy, so it becomes a member's."""
        found = self._find(origin)
        if found and found.failure is None and is_member and not found.by_member:
            _free_one([one for one in self._live() if one is not found], origin, is_member=True)
            found.by_member = True
        return found

    def _find(self, origin: Origin) -> Reader | None:
        """A reader that has failed to start is found until a request has got its error."""
        since = trio.current_time() - FAILURE_SECONDS
        self._failed_starts = [
            one
            for one in self._failed_starts
            if one.used_at > since and not one.has_reported_failure
        ]
        ending = [
            one
            for one in self._readers.values()
            if not (one.has_started or one.has_reported_failure)
        ]
        known = (*self._live(), *ending, *self._failed_starts)
        return next((one for one in known if one.origin.disks == origin.disks), None)

    async def _reconcile(self, id: str) -> None:
        if id == _LEFTOVERS:  # of a node that was killed
            run_root = trio.Path(self._host.hypervisor.launcher.run_root)
            left = {one.name for one in await run_root.glob(f"{reader_vm.ID_PREFIX}*")}
            self.controller.enqueue(*left - self._readers.keys())
            return
        if (reader := self._readers.get(id)) is None:
            await self._remove(id)
            return
        try:
            await reader.run()
        finally:
            try:
                # If the node stops, what this cannot do now is done at its next start.
                with (
                    stalls.move_on_after(REMOVE_SECONDS, shield=True),
                    contextlib.suppress(NovaCronError),
                ):
                    await self._remove(id)
            finally:
                self._reservations.pop(id).close()
                del self._readers[id]
                if not reader.has_started:
                    self._failed_starts.append(reader)
                reader.removed.set()
                self.controller.enqueue(_LEFTOVERS)

    async def _remove(self, id: str) -> None:
        await reader_vm.remove(self._host.hypervisor, id)
        await self._sources.release(VmId(id))
