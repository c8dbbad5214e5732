"""The inventory of this node's VMs and images: cached in memory, persisted in host records."""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Protocol

import trio

from novacron.database.host_records import Change, HostRecords, Put, Remove
from novacron.database.store import DatabaseConflictError
from novacron.orchestration.frame.cluster_records import assumed, is_released
from novacron.orchestration.host.device_limits import remembering_removed
from novacron.orchestration.host.project_index import ProjectIndex
from novacron.orchestration.host.relations import with_current_names, without_dependency
from novacron.parsing.project_names import in_project, project_of
from novacron.tasks import conditions
from novacron.tasks.references import as_name, find, may_be_prefix, name_bits, unknown_error
from novacron.tasks.stored_records import UnreadableRecord, load_records
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.networks.isolation import check_stays_isolated
from novacron.vm.settings import SETTINGS
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.images.names import content_reference
from novacron.vm.versions import SPEC_VERSION, check_receiver

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")

_PAST_NAMES = "past_names"
_STATUS_OF_ANY_VERSION = {"wanted", "restart_needed"}
"""The fields that may change in a record of a later release, so that its VM can be stopped."""
_KINDS = {
    "disk": ("a disk image", "--image"),
    "iso": ("an ISO", "--iso"),
    "boot": ("a kernel or an initrd", "--kernel or --initrd"),
}

Store = Callable[..., Awaitable[None]]
"""Applies changes to the host records atomically."""


class _Publish(Protocol):
    def __call__(
        self, kind: responses.EventKind, subject: str, name: str, **data: object
    ) -> None: ...


class IdInProject(str):
    """A VM's id that :meth:`Inventory.get` finds only while the VM is in :attr:`project`.

    A call may wait between the check of its rights and its work, and must not follow a VM that is
    moved to another project meanwhile. In every other respect this is the plain id.
    """

    project: str


class Inventory:
    """The records of all VMs and images on this node. Every change goes through this class.

    *on_change* is called with the kind (vm, image), id and name of a changed or removed record,
    and with the data of its event.
    """

    def __init__(self, records: HostRecords, on_change: _Publish) -> None:
        self._records = records
        self._on_change = on_change
        self._vms: dict[VmId, Vm] = {}
        self._by_name: dict[str, list[Vm]] = {}
        """By lower-case name. A migration or a fail-over may introduce a duplicate."""
        self._by_project = ProjectIndex()
        self.related: dict[VmId, Vm] = {}
        """The VMs that refer to others, by id."""
        self.observers: list[Callable[[Vm | None, Vm | None], None]] = []
        """Called with a VM before and after each change; None means not on this node."""
        self._images: dict[str, Image] = {}
        self.unreadable: list[UnreadableRecord] = []
        """Stored VMs and images that cannot be read. Their files and names stay reserved."""
        self._writing = trio.Lock()
        self._volume_subscribers: list[Callable[[VmId], Awaitable[bool]]] = []
        self.recovery_waits: list[Callable[[VmId], Awaitable[None]]] = []
        """What :meth:`wait_recoverable` awaits."""
        self._newer: dict[VmId, dict[str, Any]] = {}
        """Raw records written by a later release, by id."""
        self._remote_names: Mapping[VmId, str] = {}
        self.past_names: dict[str, int] = {}
        """The names that VMs had here and that look like an id prefix, as :func:`name_bits`."""
        self.on_past_name: Callable[[str], None] = lambda name: None
        """Called by :meth:`remember_name`, of whose names the observers learn nothing."""
        self._remote_ids_by_name: dict[str, list[VmId]] | None = None

    async def open(self) -> None:
        """Load the VM and image records from the database into memory."""
        vms, unreadable_vms = await load_records(self._records, "machine", Vm, "VM")
        images, unreadable_images = await load_records(self._records, "image", Image, "image")
        for vm in vms:
            self._replace_cached_vm(vm.id, vm)
        self._images.update((image.id, image) for image in images)
        self.unreadable = [*unreadable_vms, *unreadable_images]
        for body in await self._records.load(_PAST_NAMES):
            with contextlib.suppress(ValueError, TypeError):  # The VMs work without it.
                shard, bits = json.loads(body)
                self.past_names[shard] = int(bits, 16)
        if any(vm.spec_version > SPEC_VERSION for vm in vms):
            await self._load_newer()
        # Earlier releases stored only names. The ids are saved with each VM's next change.
        for vm in self._refresh_stale_vm_references(self._names()):
            self._replace_cached_vm(vm.id, vm)

    async def _load_newer(self) -> None:
        """Retain the raw records of VMs that a later release wrote."""
        unreadable = {record.body for record in self.unreadable}
        for body in set(await self._records.load("machine")) - unreadable:
            stored = json.loads(body)
            vm = self._vms[stored["id"]]
            if vm.spec_version > SPEC_VERSION:
                self._newer[vm.id] = stored
                log.error(
                    "VM record was written by a later release: upgrade the node to start or change the VM",
                    extra={"vm": vm.name},
                )

    @property
    def vms(self) -> Mapping[VmId, Vm]:
        return self._vms

    def get(self, id: VmId) -> Vm:
        """Return the VM with this id. Raises VmNotFoundError if it is not on this node."""
        vm = self.find(id)
        if isinstance(id, IdInProject) and (vm is None or project_of(vm.name) != id.project):
            raise unknown_error("VM", in_project(id.project, id), "novacron vm list")
        if vm is None:
            raise unknown_error("VM", id, "novacron vm list")
        return vm

    def find(self, id: VmId) -> Vm | None:
        """Unlike :attr:`vms`, this shows a dry run its VM as the earlier steps would leave it."""
        return ((taken := assumed()) and taken.vm_with(id)) or self._vms.get(id)

    def vms_named(self, name: str) -> list[Vm]:
        return self._by_name.get(name.lower(), [])

    def vms_in(self, projects: Collection[str]) -> list[Vm]:
        return [self._vms[id] for id in self._by_project.ids_in(projects)]

    def check_name(self, name: str, except_id: str = "") -> None:
        """Raise VmConflictError if a VM other than *except_id* has this name."""
        for record in self.unreadable:
            if record.subject == "VM" and record.name.lower() == name.lower():
                raise VmConflictError(f"the name {name} is taken", why=record.notice)
        for vm in self.vms_named(name):
            if vm.id != except_id and not is_released(name):
                conditions.check_absent("VM", exists=True)
                raise VmConflictError(
                    f"VM {vm.name} already exists",
                    remedy=f"choose another name; `novacron vm show {vm.name}` shows the existing VM",
                )

    def to_record(self, vm: Vm) -> Put:
        """Return the database change that saves *vm*; call :meth:`cache` after applying it.

        Raises VmUnavailableError: saving would drop fields that a later release stored.
        """
        stored, known = self._newer.get(vm.id), self._vms.get(vm.id)
        # Names are unique in the database, so a duplicate is stored without a name.
        name = None if any(other.id != vm.id for other in self.vms_named(vm.name)) else vm.name
        status = vm.model_dump(include=_STATUS_OF_ANY_VERSION)
        if stored is not None and known is not None and known.model_copy(update=status) == vm:
            return Put("machine", vm.id, name, json.dumps(stored | status))
        if vm.spec_version > SPEC_VERSION:
            check_receiver(vm, SPEC_VERSION, f"cannot change {vm.name}", "this node")
        return Put("machine", vm.id, name, vm.model_dump_json())

    def cache(self, vm: Vm) -> None:
        """Put a saved VM into the in-memory cache and notify observers."""
        before = self._vms.get(vm.id, vm)
        self._replace_cached_vm(vm.id, vm)
        changed = [one for one in ("name", *SETTINGS) if getattr(before, one) != getattr(vm, one)]
        self._on_change("vm", vm.id, vm.name, **({"changed": changed} if changed else {}))

    def _replace_cached_vm(self, id: VmId, vm: Vm | None) -> None:
        before = self._vms.get(id)
        if before is not None:
            key = before.name.lower()
            if others := [other for other in self._by_name.pop(key) if other.id != id]:
                self._by_name[key] = others
            self.related.pop(id, None)
        if vm is None:
            self._vms.pop(id, None)
        else:
            self._vms[id] = vm
            self._by_name[vm.name.lower()] = [*self.vms_named(vm.name), vm]
            if _refers_to_other_vms(vm):
                self.related[id] = vm
        self._by_project.update(id, vm.name if vm else None)
        for observer in self.observers:
            observer(before, vm)

    async def save(self, vm: Vm) -> Vm:
        """Save a whole VM record (racy, unlike update); raise VmConflictError on a taken name."""
        async with self._writing:
            return await self._save_vm_and_referrers(vm, self._records.apply)

    async def update(self, id: VmId, /, **changes: Any) -> Vm:
        """Set some fields of the VM's current record. Raises as :meth:`modify`."""
        if unknown := changes.keys() - Vm.model_fields.keys():
            raise TypeError(f"a VM has no field {', '.join(sorted(unknown))}")
        return await self.modify(id, lambda vm: vm.model_copy(update=changes))

    async def modify(
        self,
        id: VmId,
        change: Callable[[Vm], Vm],
        store: Store | None = None,
        *,
        must_be_shared: bool = False,
        is_rollback: bool = False,
    ) -> Vm:
        """Atomically apply *change* to the VM's current record and save the result.

        *store* writes the record in one transaction with other changes, and must not write through
        the inventory. A task that changes disks or snapshots passes that of ``task.committing``, so
        that it succeeds only after other nodes can see the change.

        Raises VmNotFoundError if the VM was deleted, and VmConflictError if its new name is taken
        or if it is protected and would lose a disk, other than by a rollback.
        With *must_be_shared*, raises VmUnavailableError if only this node has the saved change.
        """
        async with self._writing:
            before = self.get(id)
            vm = change(before)
            if not is_rollback:
                check_keeps_disks(before, vm, f"change {before.name}")
                check_stays_isolated(before, vm, f"change {before.name}")
            if (vm.disks, vm.nics) != (before.disks, before.nics) and _has_limits(before):
                vm = remembering_removed(before, vm)
            vm = await self._save_vm_and_referrers(vm, store or self._records.apply)
        has_changed = (vm.disks, vm.snapshots) != (before.disks, before.snapshots)
        if has_changed and not await self.share_volumes(vm.id) and must_be_shared:
            raise VmUnavailableError(
                f"cannot record the change of {vm.name} for other nodes",
                why=f"neither pool {vm.pool} nor the cluster state has taken the VM's record",
                remedy="check `novacron pool` and `novacron cluster status`, and try again",
            )
        return vm

    async def share_volumes(self, id: VmId) -> bool:
        """Wait, within a limit, until other nodes can see the VM's volumes; return if they can."""
        answers = [await changed(id) for changed in self._volume_subscribers]
        return all(answers)

    async def wait_recoverable(self, id: VmId) -> None:
        """Wait briefly until ``vm recover`` would find the VM as it is. Tasks do so by themselves."""
        for wait in self.recovery_waits:
            await wait(id)

    async def wait_saved(self) -> None:
        """Wait until the changes that have begun are in :attr:`vms`."""
        async with self._writing:
            return

    def subscribe_volumes(self, changed: Callable[[VmId], Awaitable[bool]]) -> None:
        """Register a callback that :meth:`modify` awaits when a VM's disks or snapshots change.

        It returns False if a recovery on another node would miss the change.
        """
        self._volume_subscribers.append(changed)

    async def _save_vm_and_referrers(self, vm: Vm, store: Store) -> Vm:
        """Save *vm* and, if it was renamed, the VMs that refer to it by name."""
        before = self._vms.get(vm.id)
        referrers: list[Vm] = []
        if before is None or before.name.lower() != vm.name.lower():
            self.check_name(vm.name, vm.id)
        if before is not None and before.name != vm.name:
            await self._remember_name(before.name)
            names = self._names() | {vm.id: vm.name}
            vm = with_current_names(vm, names)
            referrers = [
                other for other in self._refresh_stale_vm_references(names) if other.id != vm.id
            ]
        try:
            await self._save_and_cache_vms([vm, *referrers], store)
        except DatabaseConflictError:
            self.check_name(vm.name, vm.id)
            raise
        return vm

    async def _save_and_cache_vms(self, vms: Collection[Vm], store: Store) -> None:
        if not vms:
            return
        # Shielded, so that the database and the cache cannot diverge.
        with trio.CancelScope(shield=True):
            await store(*map(self.to_record, vms))
            for vm in vms:
                self.cache(vm)

    async def drop(self, id: VmId) -> None:
        """Delete a VM's record, if it exists."""
        async with self._writing:
            if (vm := self._vms.get(id)) is not None:
                await self._remember_name(vm.name)
            await self._records.apply(Remove("machine", id))
            self.uncache(id)

    async def remember_name(self, name: str) -> None:
        """Keep the *name* of another site's VM from ever passing for a prefix of an id."""
        if may_be_prefix(name):
            async with self._writing:
                await self._remember_name(name)
            self.on_past_name(name)

    async def _remember_name(self, name: str) -> None:
        """Call this before a VM loses *name*, which must then not pass for a prefix of an id."""
        if may_be_prefix(name):
            shard, bits = name_bits(name)
            self.past_names[shard] = bits = bits | self.past_names.get(shard, 0)
            await self._records.apply(
                Put(_PAST_NAMES, shard, None, json.dumps([shard, f"{bits:x}"]))
            )

    def uncache(self, id: VmId) -> None:
        """Remove a deleted VM from the in-memory cache and notify observers."""
        vm = self._vms.get(id)
        if vm is not None:
            self._replace_cached_vm(id, None)
            self._on_change("vm", id, vm.name)

    def with_current_names(self, vm: Vm) -> Vm:
        """Return *vm* with its references to other VMs resolved to their current names."""
        return with_current_names(vm, self._names_for(vm))

    def _names_for(self, vm: Vm) -> dict[VmId, str]:
        """Return that part of :meth:`_names` which the references of *vm* can mean."""
        references = (*vm.after, *vm.near, *vm.away_from)
        names = [in_project(project_of(vm.name), name).lower() for name in references]
        ids = [other.id for name in names for other in self.vms_named(name)]
        ids += [id for name in names for id in self._remote_ids().get(name, ())]
        return {
            id: name
            for id in (*ids, *vm.related_ids.values())
            if (name := self._vms[id].name if id in self._vms else self._remote_names.get(id))
        }

    def _remote_ids(self) -> Mapping[str, list[VmId]]:
        if self._remote_ids_by_name is None:
            self._remote_ids_by_name = {}
            for id, name in self._remote_names.items():
                self._remote_ids_by_name.setdefault(name.lower(), []).append(id)
        return self._remote_ids_by_name

    async def refresh_references(self, remote_names: Mapping[VmId, str]) -> None:
        """Update references to renamed VMs. *remote_names*: other nodes' VM names, by id."""
        if remote_names is not self._remote_names:
            self._remote_names, self._remote_ids_by_name = remote_names, None
        if not self.related:
            return
        async with self._writing:
            await self._save_and_cache_vms(
                self._refresh_stale_vm_references(self._names()), self._records.apply
            )

    async def forget_dependency(self, deleted_id: VmId) -> None:
        """Remove a deleted VM from the start dependencies (``after``) of all other VMs."""
        async with self._writing:
            changed = self._referring_vms_changed_by(lambda vm: without_dependency(vm, deleted_id))
            await self._save_and_cache_vms(changed, self._records.apply)

    def _names(self) -> dict[VmId, str]:
        """Return the names of all known VMs by id; local VMs come first and take precedence."""
        local = {id: vm.name for id, vm in self._vms.items()}
        return local | {id: name for id, name in self._remote_names.items() if id not in local}

    def _refresh_stale_vm_references(self, names: Mapping[VmId, str]) -> list[Vm]:
        return self._referring_vms_changed_by(lambda vm: with_current_names(vm, names))

    def _referring_vms_changed_by(self, change: Callable[[Vm], Vm]) -> list[Vm]:
        """Apply *change* to the VMs that refer to other VMs; return those that it alters."""
        related = self.related.values()
        return [new for vm in related if vm.id not in self._newer and (new := change(vm)) is not vm]

    @property
    def images(self) -> Mapping[str, Image]:
        return self._images

    def image(self, reference: str, kinds: Collection[str] = ()) -> Image:
        """Look up an image by name, id or SHA-256. Raises VmNotFoundError, VmInvalidError."""
        known = {id: one for id, one in self._images.items() if not kinds or one.kind in kinds}
        for one in known.values():
            if content_reference(one) == as_name(reference).lower():
                return one
        for one in self._images.values():
            if one.id not in known and reference.lower() in (one.id, one.name.lower()):
                what, option = _KINDS[one.kind]
                raise VmInvalidError(f"{one.name} is {what}", remedy=f"specify it with {option}")
        return find(reference, known, lambda one: one.name, "image", "novacron image list")

    def users(self, image: str) -> list[str]:
        """Return the names of the VMs that use an image as a backing file, ISO, kernel or initrd."""
        names = [vm.name for vm in self._vms.values() if image in images_of(vm)]
        return sorted(names + [record.name for record in self.unreadable if image in record.body])

    def image_to_record(self, image: Image) -> Change:
        """Return the database change that saves *image*."""
        return Put("image", image.id, image.name, image.model_dump_json())

    def cache_image(self, image: Image) -> None:
        self._images[image.id] = image
        self._on_change("image", image.id, image.name, stored=True)

    async def save_image(self, image: Image) -> None:
        await self._records.apply(self.image_to_record(image))
        self.cache_image(image)

    async def drop_image(self, id: str) -> None:
        """Delete an image's record, if it exists."""
        await self._records.apply(Remove("image", id))
        image = self._images.pop(id, None)
        if image is not None:
            self._on_change("image", id, image.name, stored=False)


def protected_error(vm: Vm, action: str, consequence: str = "") -> VmConflictError:
    return VmConflictError(
        f"cannot {action}",
        why=f"{vm.name} is protected{consequence}",
        remedy=f"remove the protection first: novacron vm edit {vm.name} --no-protect",
    )


def check_keeps_disks(before: Vm, after: Vm, action: str) -> None:
    """Raise VmConflictError if *before* is protected, and has a disk that *after* lacks."""
    # A disk from a backup has a new id.
    kept = {key for disk in after.disks if disk.kind == "disk" for key in (disk.id, disk.name)}
    for disk in before.disks if before.protect else ():
        if disk.kind == "disk" and kept.isdisjoint((disk.id, disk.name)):
            raise protected_error(before, action, f", and would lose disk {disk.name}")


def _has_limits(vm: Vm) -> bool:
    return any(disk.has_limits() for disk in vm.disks) or any(
        nic.limit_bits_per_second for nic in vm.nics
    )


def _refers_to_other_vms(vm: Vm) -> bool:
    """Return whether *vm* names other VMs in its start order or affinity rules."""
    return bool(vm.after or vm.near or vm.away_from)


def images_of(vm: Vm) -> set[str | None]:
    """Return the ids of the images that *vm* or any of its snapshots uses."""
    found: set[str | None] = set()
    for one in (vm, *(snapshot.hardware for snapshot in vm.snapshots)):
        if one is not None:
            found |= {disk.image for disk in one.disks} | {one.kernel, one.initrd}
    return found
