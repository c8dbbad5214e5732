"""The one place that decides which VM, replica or image a call means.

A feature sees only its own node, where a name such as db01 may begin the id of something else. So
an id prefix gets no further until the cluster has been asked for that name. Any other reference
costs no query. The guard of projects has run before, and so no search can leave the caller's.
A name that a VM once had is no prefix either, or a repeated deletion would hit another VM.

The last step before a handler is :func:`with_vm_id`, so the field ``vm`` is an id behind the gate.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol

from novacron.api.audit_facts import note_request
from novacron.api.operations.operation import Group
from novacron.api.projects.fields import Request, kinds_of, rewritten
from novacron.orchestration.availability.replication.component import VmReplication
from novacron.orchestration.host.inventory import IdInProject, Inventory
from novacron.orchestration.host.vm_references import matching_vms, referenced_vm
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.past_vms import was_vm_name
from novacron.orchestration.nodes.vm_history.census import away_vms
from novacron.orchestration.nodes.vm_history.vm_search import LOAD_SECONDS, VmSearch
from novacron.orchestration.nodes.vm_lookup import ambiguous_name
from novacron.orchestration.storage.images.component import VmImages
from novacron.orchestration.storage.images.locator import resolve
from novacron.orchestration.vms.component import Vms
from novacron.parsing.project_names import SEPARATOR, project_of
from novacron.tasks.references import (
    ID_LENGTH,
    ambiguous_prefix_error,
    as_name,
    best_matches,
    is_name,
    may_be_id,
    may_be_prefix,
    unknown_error,
)
from novacron.units import VmId
from novacron.vm.errors import VmError, VmNotFoundError

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Access, Services
    from novacron.orchestration.nodes.vm_history.core import AwayVm
    from novacron.orchestration.nodes.vm_history.vm_search import FoundVm

_ON_ONE_NODES_IMAGES: Final = ("image.read", "image.delete")


class _Row(Protocol):
    """An operation or a stream."""

    @property
    def name(self) -> str: ...
    @property
    def action(self) -> str: ...
    @property
    def access(self) -> Access: ...


class CallNames(Group):
    """The names in one call.

    Use :meth:`locate` where the call arrives. Where it is handled, use :meth:`resolve`, and
    :meth:`for_handler` immediately before the handler.
    """

    def __init__(self, services: Services, caller: Caller, row: _Row) -> None:
        super().__init__(services)
        self._caller = caller
        self._operation, self._action, self._access = row.name, row.action, row.access

    async def locate(self, request: Request, node: str) -> tuple[Request, str]:
        """Return the request and its *node*, such that a local id does not hide a name elsewhere."""
        note_request(self._caller, self._action, self._access, request)
        if reference := getattr(request, "vm", ""):
            await self._refuse_past_name(reference)
        if node or not reference or not self._is_local_prefix(reference):
            return request, node
        found = await self._search(reference)
        if named := _named(reference, found):
            await (await self._use(Nodes)).names.check_unambiguous(as_name(reference))
            return request, _only(named).node.id
        if len(found) > 1:
            raise ambiguous_prefix_error(reference, len(found))
        if found:
            request = request.model_copy(update={"vm": _by_id(reference, found[0].id)})
        return request, node

    async def resolve(self, request: Request) -> Request:
        """Return *request* with the whole id of its VM, and note its subject for the audit log.

        A reference that matches nothing, or several things, is left unchanged.
        """
        try:
            return await rewritten(request, self._access.fields, self._resolve_field)
        finally:
            note_request(self._caller, self._action, self._access, request)

    def for_handler(self, request: Request) -> Request:
        """Return *request* as its handler gets it. Raises as :func:`with_vm_id`."""
        if kinds_of(self._access.fields).get("vm") != "vm" or vars(request)["vm"] is None:
            return request
        return with_vm_id(self._host.inventory, request)

    async def _resolve_field(
        self, kind: str, record: BaseModel, field: str, value: object
    ) -> object:
        if not isinstance(value, str):
            return value
        match kind, field:
            case "vm", "vm":
                await self._refuse_past_name(value)
                return await self._local_vm(value)
            case "vm", "replica":
                return await self._replica(value)
            case ("vm", "source") | ("related-vm" | "covered-vm", _):
                await self._refuse_past_name(value)
                return await self._any_vm(value)
            case "name", "vms":
                await self._refuse_past_name(value)
            case "image", _:
                return await self._image(value)
            case "own-image", _:
                await self._note_image(image := await self._image(value))
                return image
            case "entry", _:
                await self._note_trash_entry(value)
        return value

    def _is_local_prefix(self, reference: str) -> bool:
        if not may_be_prefix(reference):
            return False
        return any(
            not is_name(reference, vm.name) for vm in matching_vms(self._host.inventory, reference)
        )

    async def _was_name(self, reference: str) -> bool:
        cluster = self._orchestration.context.cluster
        await cluster.load(LOAD_SECONDS)
        return was_vm_name(self._host.inventory, cluster, reference)

    async def _refuse_past_name(self, reference: str) -> None:
        """Raise VmNotFoundError if *reference* is a name that no VM has any more, and begins an id."""
        if not may_be_prefix(reference) or self._host.inventory.vms_named(as_name(reference)):
            return
        if not await self._was_name(reference) or self._at_other_site(reference):
            return
        is_prefix = self._is_local_prefix(reference)
        if not self._orchestration.context.is_standalone:
            search = await self._load_search()
            found = await search.matching(reference) if search.is_known_prefix(reference) else []
            is_prefix = bool(found) and not _named(reference, found)
        if is_prefix:
            raise VmNotFoundError(
                f"there is no VM {as_name(reference)}",
                why="a VM that was deleted or renamed had that name, so it is not taken as an id prefix",
                remedy="for the VM whose id begins like this, give its name or more of its id",
                missing="vm",
            )

    async def _search(self, reference: str) -> list[FoundVm]:
        """Return what *reference* means in the cluster; nothing on a node that is in none.

        Raises VmNotFoundError if it is the name of a VM that has left for another site.
        """
        if self._orchestration.context.is_standalone:
            return []
        found = await (await self._load_search()).matching(reference)
        if not _named(reference, found) and (away := self._at_other_site(reference)):
            raise VmNotFoundError(
                f"there is no VM {away.name} at this site",
                why="the VM of that name has moved to another site",
                remedy="see `novacron site status`; for the VM whose id begins like this, give more of its id",
                missing="vm",
            )
        return found

    async def _load_search(self) -> VmSearch:
        neighbours = (await self._use(Nodes)).neighbours
        return VmSearch(self._host.inventory, neighbours, self._orchestration.context.cluster)

    def _at_other_site(self, reference: str) -> AwayVm | None:
        vms = away_vms(self._orchestration.context.cluster).values()
        return next((vm for vm in vms if is_name(reference, vm.name)), None)

    async def _local_vm(self, reference: str) -> str:
        if self._is_local_prefix(reference) and (
            named := _named(reference, await self._search(reference))
        ):
            raise VmNotFoundError(
                f"there is no VM {named[0].name} on {self._orchestration.context.own.name}",
                why=f"the VM of that name belongs to {named[0].node.name}",
                remedy="omit the node; for the VM whose id begins like this, give more of its id",
                missing="vm",
            )
        if len(found := matching_vms(self._host.inventory, reference)) != 1:
            return reference
        self._caller.note_subject(found[0].name, found[0].id)
        return _by_id(reference, found[0].id)

    async def _replica(self, reference: str) -> str:
        replicas = (await self._use(VmReplication)).replicas
        vm = replicas.find(reference).machine
        if may_be_prefix(reference) and not is_name(reference, vm.name):
            is_local = bool(self._host.inventory.vms_named(as_name(reference)))
            is_taken = is_local or await self._was_name(reference)
            if is_taken or _named(reference, await self._search(reference)):
                listing = "novacron replica list --node NODE"
                raise unknown_error("local replica of", as_name(reference), listing)
        self._caller.note_subject(vm.name, vm.id)
        return _by_id(reference, vm.id)

    async def _any_vm(self, reference: str) -> str:
        """A name stays one unless an id begins with it: ``--after`` and protections keep names."""
        if not may_be_prefix(reference) or self._orchestration.context.is_standalone:
            return reference
        search = await self._load_search()
        if not search.is_known_prefix(reference):
            return reference
        named = _named(reference, await search.matching(reference))
        meant = _only(named) if named else self._at_other_site(reference)
        return _by_id(reference, meant.id) if meant else reference

    async def _image(self, reference: str) -> str:
        """The handlers search only one node's images, those of one kind, or the published ones."""
        if not may_be_prefix(key := reference.partition("@")[0]):
            return reference
        locator = (await self._use(VmImages)).locator
        await locator.load()
        known = [*self._host.inventory.images.values(), *(one.image for one in locator.copies())]
        if not best_matches(key, {one.id: one.name for one in known if not is_name(key, one.name)}):
            return reference
        await locator.cluster.refresh()
        copies = locator.copies(await locator.query_hosts())
        if not (named := [one for one in copies if is_name(key, one.image.name)]):
            return reference
        if self._operation in _ON_ONE_NODES_IMAGES:
            named = [one for one in named if one.node.id == locator.own.id]
        return _by_id(key, resolve(reference, named)[0].image.id)

    async def _note_image(self, reference: str) -> None:
        with suppress(VmError):
            if self._operation in _ON_ONE_NODES_IMAGES:
                image = self._host.inventory.image(reference)
            else:
                image = resolve(reference, (await self._use(VmImages)).locator.copies())[0].image
            self._caller.note_subject(image.name, image.id)

    async def _note_trash_entry(self, reference: str) -> None:
        with suppress(VmError):
            entry = (await self._use(Vms)).trash_store.find(reference)
            if entry.vm is not None:
                self._caller.note_subject(entry.vm.name, entry.vm.id)


def with_vm_id(inventory: Inventory, request: Request) -> Request:
    """Return *request* with the id of a VM in place of the reference in its field ``vm``.

    Raises VmNotFoundError, or VmInvalidError if the reference is ambiguous.
    """
    reference: str = vars(request)["vm"]
    is_whole_id = len(reference) == ID_LENGTH and may_be_id(reference)
    if is_whole_id and not matching_vms(inventory, reference):
        return request  # The handler may know the id from the catalog, as of a lost node's VM.
    id = referenced_vm(inventory, reference).id
    if SEPARATOR in reference:
        confined = IdInProject(id)
        confined.project = project_of(reference)
        id = VmId(confined)
    return request.model_copy(update={"vm": id})


def _named(reference: str, found: list[FoundVm]) -> list[FoundVm]:
    """Return the VMs with exactly this name. A lost VM yields to one that was given its name."""
    named = [vm for vm in found if is_name(reference, vm.name)]
    return [vm for vm in named if vm.is_confirmed] or named


def _only(named: list[FoundVm]) -> FoundVm:
    if len(named) > 1:
        raise ambiguous_name(named[0].name, [(vm.id, vm.name, vm.node.name) for vm in named])
    return named[0]


def _by_id(reference: str, id: str) -> str:
    """Return *id* with the project of *reference*, so that a VM that leaves it is not followed."""
    return f"{project_of(reference)}{SEPARATOR}{id}" if SEPARATOR in reference else id
