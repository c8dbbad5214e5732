"""Turns the names and ids in one request into references that cannot leave the caller's projects.

Nothing is looked up here to be used later. An id gets a project in front, as a name does, and
:mod:`novacron.tasks.references` looks for ``shop_1f0c`` only in shop, whenever and wherever that is.
A name of another project is refused for its project alone, and so whether or not it exists.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final, Literal

from novacron.api.errors import ForbiddenError
from novacron.api.operations.operation import Group
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.past_vms import was_vm_name
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.projects.core import not_found_error
from novacron.orchestration.storage.images.component import VmImages
from novacron.parsing.project_names import (
    DEFAULT_PROJECT,
    SEPARATOR,
    full_name,
    in_project,
    project_of,
    short_name,
    with_project,
)
from novacron.security.access.wording import ACTIVITIES
from novacron.tasks.references import (
    is_within,
    matching_ids,
    may_be_id,
    may_be_prefix,
    pinned,
    unknown_error,
)
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.storage.images.names import is_catalog_name, stored_name
from novacron.vm.versions import PROJECTS_SPEC_VERSION

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Services
    from novacron.api.operations.project_records import ProjectRecords
    from novacron.orchestration.host.hooks import PeerRelease
    from novacron.vm.spec import Image

_WHOLE_ID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
Known = Callable[[], Awaitable[Iterable[tuple[str, str]]]]
"""Returns the id and the full name of everything that a reference may mean."""


class References(Group):
    """The references of one request. Each method returns what takes the place of one."""

    def __init__(
        self,
        services: Services,
        caller: Caller,
        action: str,
        records: ProjectRecords,
        *,
        has_projects: bool,
    ) -> None:
        """Unless the cluster *has_projects*, an earlier release may get the call, and reject ``default_``."""
        super().__init__(services)
        self._action = action
        self._has_projects = has_projects
        self._names_project = bool(caller.principal.project)
        self._scope = caller.scope
        self._records = records
        self._is_forwarded = bool(caller.via)
        self._is_chosen = bool(caller.principal.project) or caller.scope.is_member
        self.subject_project = ""
        """That of the VM or image that the request is about, once a field has named it."""
        self.is_specific = False
        """Whether the request names what it is about."""

    async def rewrite(self, kind: str, record: BaseModel, field: str, value: object) -> object:
        """Return the value for one field of a request, or refuse the call."""
        if kind == "closed":
            if self._scope.is_member and value != type(record).model_fields[field].default:
                raise _closed_error(f"the option {field}", "omit it")
        elif kind == "project":
            is_needed = getattr(record, "name", None) is None
            return self._target_project(str(value or "")) if is_needed else None
        elif kind == "pool" and isinstance(value, str):
            if self._is_chosen and field not in record.model_fields_set:
                return self._default_pool(value)
        elif kind == "one-backup" and value is None and self._scope.is_member:
            raise _closed_error("a whole backup target", "name a VM or a backup")
        elif kind == "event" and getattr(record, "kind", None) == "node":
            return value
        elif kind == "image" and not value:
            return value  # A rebuild without a kernel.
        elif isinstance(value, str) and (rewrite := KINDS[kind]):
            return await rewrite(self, value)
        return value

    @property
    def _current(self) -> str:
        """The project of a name that states none."""
        if self._is_forwarded:
            return DEFAULT_PROJECT  # The first node has made all names full ones.
        if self._scope.may_use(self._scope.current):
            return self._scope.current
        return self.subject_project or self._scope.current

    @property
    def _beside_subject(self) -> str:
        """The project of a short name that follows the subject, as in ``shop_web --image debian``."""
        return self._current if self._names_project else self._related_project

    def _about(self, project: str) -> None:
        self.subject_project, self.is_specific = project, True

    async def _new(self, text: str) -> str:
        name = full_name(self._current, text)
        self._check_target(project_of(name))
        return name

    async def _new_beside(self, text: str) -> str:
        """A short name stays short. The handler, which has found the subject, uses its project."""
        if SEPARATOR not in text and (self._is_forwarded or not self._names_project):
            return text
        name = await self._new(text)
        # Even without projects, a backup or a trash entry may be of one that is gone.
        return (
            with_project(name) if self._has_projects or not await self._has_older_peer() else name
        )

    async def _has_older_peer(self) -> bool:
        if self._orchestration.context.is_standalone:
            return False
        return not know_projects((await self._orchestration.hooks.peer_releases.use())())

    def _target_project(self, given: str) -> str | None:
        if not given and not self._is_chosen:
            return None
        self._check_target(project := given or self._beside_subject)
        return project

    def _check_target(self, project: str) -> None:
        if not self._scope.may_use(project):
            raise not_a_member_error(self._action, project, self._scope.usable or ())
        self._about(project)

    async def _name(self, text: str) -> str:
        """For operations that are closed to members."""
        return full_name(self._current, text)

    async def _vm(self, text: str) -> str:
        reference = await self._by_name_or_id(text, self._current, "VM", self._known_vms)
        if self._scope.usable is not None or not _WHOLE_ID.fullmatch(reference):
            self._about(project_of(reference))
        return reference

    async def _related_vm(self, text: str) -> str:
        return await self._by_name_or_id(text, self._related_project, "VM", self._known_vms)

    async def _covered_vm(self, text: str) -> str:
        return await self._by_name_or_id(text, self._beside_subject, "VM", self._known_vms)

    async def _related_name(self, text: str) -> str:
        if not self._scope.allows(name := full_name(self._related_project, text)):
            raise unknown_error("VM", name, "novacron vm list")
        return name

    @property
    def _related_project(self) -> str:
        return self._current if self._is_forwarded else self.subject_project or self._current

    async def _backup(self, text: str) -> str:
        reference = await self._by_name_or_id(text, self._current, "backup of", self._known_vms)
        self.is_specific = True
        if self._scope.usable is None or not self._has_projects:
            return reference
        self.subject_project = self.subject_project or project_of(reference)
        # Always with its project: a VM that has moved has backups in another one.
        return with_project(reference)

    async def _event(self, text: str) -> str:
        """Only narrows a list, which is filtered anyway."""
        self.is_specific = True
        return text if _WHOLE_ID.fullmatch(text) else full_name(self._current, text)

    async def _by_name_or_id(self, text: str, project: str, what: str, known: Known) -> str:
        text, at, node = text.partition("@")
        usable = self._scope.usable
        if usable is None:
            return (text if _WHOLE_ID.fullmatch(text) else full_name(project, text)) + at + node
        if SEPARATOR not in text and may_be_id(text) and not self._was_vm(what, project, text):
            project = await self._project_of_id(text, project, usable, known)
        if not self._scope.allows(name := full_name(project, text)):
            listing = f"novacron {what.split()[0].lower()} list"
            raise unknown_error(what, name, listing)
        return (pinned(name) if self._has_projects else name) + at + node

    def _was_vm(self, what: str, project: str, text: str) -> bool:
        """The name of a deleted VM must not lead to an id in another of the caller's projects."""
        if what != "VM" or not self._scope.may_use(project) or not may_be_prefix(text):
            return False
        return was_vm_name(self._host.inventory, self._records.cluster, full_name(project, text))

    async def _project_of_id(
        self, text: str, current: str, usable: frozenset[str], known: Known
    ) -> str:
        """Choose where to look for an id. A stale answer finds nothing, never something else."""
        if len(usable) == 1:
            return min(usable)
        own = [(id, name) for id, name in await known() if project_of(name) in usable]
        current = current if current in usable else min(usable)
        if any(name.lower() == full_name(current, text).lower() for _, name in own):
            return current
        found = {project_of(name) for id, name in own if id.startswith(text.lower())}
        if len(found) > 1:
            raise VmInvalidError(
                f"ambiguous id prefix {text}",
                why=f"it matches in the projects {', '.join(sorted(found))}",
                remedy="give more characters of the id, or the name",
            )
        return min(found, default=current)

    async def _known_vms(self) -> Iterable[tuple[str, str]]:
        found = {id: one.name for id, one in self._records.cluster.view(VMS).items()}
        if not self._orchestration.context.is_standalone:
            for one in await (await self._use(Nodes)).neighbours.query_changes():
                found |= {vm["id"]: vm["name"] for vm in one.vms}
        return (found | {id: vm.name for id, vm in self._host.inventory.vms.items()}).items()

    def _shared(self, what: Literal["networks", "images"]) -> Collection[str]:
        """Return what other projects share with the request's subject, or else with the caller."""
        if not self.subject_project:
            return self._scope.networks if what == "networks" else self._scope.images
        record = self._records.known.get(self.subject_project)
        return [name.lower() for name in getattr(record, what, ())]

    async def _network(self, text: str) -> str:
        if text.lower() == USER_NETWORK:
            return text
        name, shared = full_name(self._beside_subject, text), self._shared("networks")
        if SEPARATOR not in text and name.lower() not in self._records.cluster.view(NETWORKS):
            name = _shared_namesake(text, shared) or name
        if not (self._scope.allows(name) or name.lower() in shared):
            raise VmNotFoundError(
                f"network {name} does not exist",
                remedy="see `novacron network list`; an administrator can run `novacron network create`, or share a network with `novacron project edit --networks`",
                missing="network",
            )
        return name

    async def _networks(self, text: str) -> str:
        return ",".join([await self._network(one) for one in text.split(",")])

    async def _own_image(self, text: str) -> str:
        if self._scope.is_member and await self._shared_image(text):
            raise _closed_error(f"deleting the shared image {text}", "ask an administrator")
        return await self._by_name_or_id(text, self._current, "image", self._known_images)

    async def _image(self, text: str) -> str:
        if shared := await self._shared_image(stored_name(text)):
            return shared
        if not is_catalog_name(text):
            return await self._by_name_or_id(
                text, self._beside_subject, "image", self._known_images
            )
        # It is downloaded into the VM's project, if that allows downloads.
        if not self._scope.allows(name := full_name(self._related_project, text)):
            raise unknown_error("image", name, "novacron image list")
        return name

    async def _shared_image(self, text: str) -> str:
        """Return a reference to the shared image that *text* means, unless it means an own one."""
        if not (names := self._shared("images")):
            return ""
        key, at, node = text.lower().partition("@")
        # An own image that is not published yet must win over the id of a shared one.
        images = await self._images(() if may_be_prefix(key) else names)
        name = full_name(self._beside_subject, key)
        if SEPARATOR not in key and all(one.name.lower() != name for one in images):
            name = _shared_namesake(key, names) or name
        id = short_name(key)
        found = [one for one in images if one.name.lower() == name] or [
            one
            for one in images
            if is_within(key, one.name) and (matching_ids(id, [one.id]) or one.sha256 == id)
        ]
        shared = [one for one in found if one.name.lower() in names]
        if not shared or any(self._scope.allows(one.name) for one in found if one not in shared):
            return ""
        if len({one.sha256 for one in shared}) > 1:
            return shared[0].name + at + node
        # By id, preferably this node's: an error about a name would suggest its owner's other images.
        meant = shared[0].name, shared[0].sha256
        copy = next(one for one in images if (one.name, one.sha256) == meant)
        return pinned(in_project(project_of(copy.name), copy.id))

    async def _images(self, expected: Collection[str] = ()) -> list[Image]:
        """Return all copies of images. The nodes are asked unless all *expected* ones are known."""
        locator = (await self._use(VmImages)).locator
        await locator.load()
        copies = locator.copies()
        if not expected or not {copy.image.name.lower() for copy in copies}.issuperset(expected):
            copies = locator.copies(await locator.query_hosts())
        return [copy.image for copy in copies]

    async def _known_images(self) -> Iterable[tuple[str, str]]:
        return [(id, one.name) for one in await self._images() for id in (one.id, one.sha256)]

    def _default_pool(self, name: str) -> str:
        """A project that may not use the usual pool gets its first. Admission refuses the others."""
        record = self._records.known.get(self.subject_project)
        return record.pools[0] if record and record.pools and name not in record.pools else name

    async def _own_project(self, text: str) -> str:
        if not self._scope.may_use(name := await self._records.name_of(text)):
            raise not_found_error(text)
        return name

    async def _node(self, text: str) -> str:
        """Anything but a known node would be dialled as a host name."""
        if not self._scope.is_member:
            return text
        return (await self._use(Nodes)).neighbours.find(text).id


KINDS: Final[Mapping[str, Callable[[References, str], Awaitable[str]] | None]] = {
    "vm": References._vm,  # an existing VM or its replica, by name or id
    "new": References._new,  # the name that a VM, image or network gets, or that of a schedule
    "new-beside": References._new_beside,  # of the subject or its copy; see ``name_beside``
    "name": References._name,  # of a network, in a closed operation
    "related-vm": References._related_vm,  # another VM of the subject's project, by name or id
    "related-name": References._related_name,  # the same, only by name
    "covered-vm": References._covered_vm,  # of a schedule, which may cover several projects
    "image": References._image,  # an own or shared image, or one from the catalog
    "own-image": References._own_image,
    "network": References._network,  # an own or shared network
    "networks": References._networks,  # several, separated by commas
    "backup": References._backup,  # by its id, or by the name or id of its VM
    "one-backup": References._backup,  # the same, which members must not leave out
    "event": References._event,  # what the listed events are about
    "own-project": References._own_project,
    "node": References._node,
    "project": None,  # where something without a name goes
    "pool": None,
    "closed": None,  # an option that members must leave out
    "task": None,  # by id; the node that has it resolves it, in CallGuard.resolve_here
    "entry": None,  # of the trash; likewise
    "peer": None,  # of a firewall rule, which can only name what its VM's project may use
}
"""The kinds that a declaration can give a request field."""


def know_projects(releases: Iterable[PeerRelease]) -> bool:
    return all(one.protects_vms and one.spec_version >= PROJECTS_SPEC_VERSION for one in releases)


def _shared_namesake(text: str, shared: Iterable[str]) -> str | None:
    return min((name for name in shared if short_name(name) == text.lower()), default=None)


def not_a_member_error(action: str, project: str, own: Iterable[str]) -> ForbiddenError:
    """The same whether or not *project* exists."""
    return ForbiddenError(
        f"{ACTIVITIES.get(action, action)} is not allowed in project {project}",
        why=f"the caller's role suffices only in {', '.join(sorted(own))}",
        remedy="choose one of those with --project, or with the header Novacron-Project",
    )


def _closed_error(what: str, remedy: str) -> ForbiddenError:
    return ForbiddenError(f"{what} is closed to the members of projects", remedy=remedy)
