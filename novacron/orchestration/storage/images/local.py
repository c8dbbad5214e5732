"""Operations on images: import, list and delete."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterable, Callable, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, cast

import trio

from novacron.component import JsonObject
from novacron.files.stored import OMITTED_IF_EMPTY, Stored, new_id
from novacron.orchestration.host import Host
from novacron.orchestration.storage.images.names import ClusterImageNames
from novacron.orchestration.storage.images.requests import ImportImage, ListImages
from novacron.orchestration.storage.images.users import is_user_in
from novacron.orchestration.vms.image_hardware import check_image_hardware
from novacron.orchestration.vms.nic_warnings import as_warning
from novacron.parsing.project_names import DEFAULT_PROJECT, full_name, project_of
from novacron.tasks import conditions
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.record import TaskArguments, UndoStep
from novacron.tasks.traits import Resource, Traits
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.spec import Image
from novacron.vm.storage.drivers import driver_for, pool_driver
from novacron.vm.storage.images import publishers, store
from novacron.vm.storage.images.download import download, parse
from novacron.vm.storage.images.file_streams import FileSource, announced_bytes
from novacron.vm.storage.images.formats import Kind
from novacron.vm.storage.images.incoming import Received, receive
from novacron.vm.storage.images.names import (
    content_reference,
    file_name_of,
    is_catalog_name,
    name_from_source,
    stored_name,
)
from novacron.vm.storage.images.sums import is_checksum_url, read_checksum
from novacron.vm.storage.twins import is_spare_copy
from novacron.vm.storage.volumes import Volume

if TYPE_CHECKING:
    from novacron import responses

MAX_DOWNLOAD_ATTEMPTS = 3
CHECKSUM_TIMEOUT_SECONDS = 20.0  # below the API's limit for a request


class NewImage(TaskArguments):
    id: str
    name: str = ""
    kind: Kind | None = None
    sha256: str = ""
    """The SHA-256 or SHA-512 that the received file must have."""
    project: Annotated[str | None, OMITTED_IF_EMPTY] = None
    """That of a name which is derived from the file."""
    is_copy: Annotated[bool, OMITTED_IF_EMPTY] = False
    """Whether it comes from another node, so that its project has already been charged for it."""


class _Upload(Stored):
    """The stored form of a :class:`Received` upload."""

    pool: str
    path: Path
    name: str
    source: str
    sha256: str
    size_bytes: int


class ImportTask(NewImage):
    KIND = "image.import"
    TRAITS = Traits(
        title="Importing image {}",
        report="plain",
        resource=Resource("image", id_at="", makes="image"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )

    received: _Upload


class FetchTask(NewImage):
    KIND = "image.fetch"
    TRAITS = Traits(
        title="Downloading image {}",
        report="plain",
        resource=Resource("image", id_at="", makes="image"),
        visible_to="project",
        takes_slot=True,
        delays_balancing="",
        cancelled_without=(),
        reads=None,
        holds=None,
    )

    url: str
    pool: str
    needs_credentials: bool = False
    """Whether the URL had a login or a query, which are held only in memory."""
    catalog_name: str = ""


class RemoveImage(UndoStep):
    KIND = "remove_image"

    id: str
    pool: str


class ImageInUseError(VmConflictError):
    users: Sequence[str] = ()

    @classmethod
    def from_users(cls, name: str, users: Sequence[str]) -> ImageInUseError:
        named = [one for one in users if is_user_in(one, project_of(name).__eq__)]
        more = f" and {len(named) - 5} more" if len(named) > 5 else ""
        others = ["VMs of other projects"] if len(named) < len(users) else []
        error = cls(
            f"image {name} is in use by {', '.join(others + named[:5])}{more}",
            remedy="delete those first, or wait until they no longer need the image",
        )
        error.users = users
        return error


class Images:
    """The images of this node. *other_users* lists the replicas and trash entries using one."""

    def __init__(
        self,
        host: Host,
        other_users: Callable[[Image], list[str]],
        names: ClusterImageNames,
        catalog_file: Path | None,
    ) -> None:
        self._catalog_file = catalog_file
        self._inventory = host.inventory
        self._pools = host.pools
        self._tasks = host.tasks
        self._other_users = other_users
        self._hypervisor = host.hypervisor
        self._power = host.power
        self._projects = host.admission.projects
        self._names = names
        self._secret_urls_by_task: dict[str, str] = {}
        host.tasks.register(ImportTask, self._import_uploaded_image)
        host.tasks.register(FetchTask, self._download_and_import_image)
        host.tasks.register_undo(RemoveImage, self._remove, safe_later=True)

    def list(self, request: ListImages) -> Sequence[responses.Image]:
        """List the matching images, sorted by name."""
        return [
            self._image_as_json(image)
            for image in sorted(self._inventory.images.values(), key=lambda one: one.name.lower())
            if request.kind in (None, image.kind) and request.sha256 in (None, image.sha256)
        ]

    async def list_published(self) -> Sequence[responses.PublishedImage]:
        """List the catalog. Raises VmInvalidError if vm.image_catalog is unreadable."""
        return [
            {"name": name, "image": stored_name(name), "url": parse(entry.url).display}
            for name, entry in (await publishers.load(self._catalog_file)).items()
        ]

    async def find_published(self, name: str) -> publishers.PublishedImage:
        return await publishers.find(name, self._catalog_file)

    def view(self, reference: str) -> responses.Image:
        image = self._inventory.image(reference)
        conditions.show("image", image)
        return self._image_as_json(image)

    def _image_as_json(self, image: Image) -> responses.Image:
        return {**image_view(image), "used_by": self._inventory.users(image.id)}

    async def delete(self, reference: str) -> responses.Deleted:
        """Delete an image. Raises VmConflictError if it is in use, or PoolUnavailableError."""
        image = self._inventory.image(reference)
        if image.pool in self._pools.given_up:
            await self.release(image)
            return {"deleted": image.id}
        pool = self._pools.get(image.pool)
        async with self._pools.changing(pool):
            _check_image_unused(image, await self.users(image) or await self.backing_users(image))
            # Record first: a leftover file only wastes space; a record without a file breaks VMs.
            await self.release(image)
            await pool_driver(self._pools, pool).delete_image(image.id)
        return {"deleted": image.id}

    async def release(self, image: Image) -> None:
        """Delete the record of *image*, if any, but not its file. Raises ImageInUseError."""
        _check_image_unused(image, await self.users(image))
        if image.id not in self._inventory.images:
            return
        with trio.CancelScope(shield=True):
            await self._inventory.drop_image(image.id)
            if users := self._image_users_in_records(image):  # A user appeared meanwhile.
                await self._inventory.save_image(image)
                _check_image_unused(image, users)

    async def users(self, image: Image) -> Sequence[str]:
        """Return the VMs, tasks, replicas and trash entries on this node that use *image*."""
        # Check the records again last, so that no user can appear before the caller's next step.
        return (
            self._image_users_in_records(image)
            or await self._running_users(image)
            or self._image_users_in_records(image)
        )

    async def backing_users(self, image: Image) -> Sequence[str]:
        """Return the VMs on any node that use *image* as a backing file in a shared pool."""
        if not await self._pools.is_shared(image.pool):
            return []
        ids = await driver_for(self._pools, image.pool).vms_using_image(store.image_file(image))
        return [f"VM {id} on another node" for id in ids]

    def _image_users_in_records(self, image: Image) -> Sequence[str]:
        """Return the VMs, replicas, trash entries and unfinished tasks that use *image*."""
        # A VM that is still being placed refers to its images by name or checksum.
        named = re.compile(
            rf'{image.id}|("(image|iso|kernel|initrd)": |"extra_isos": [^]]*)"({re.escape(image.name)}|{content_reference(image)})"',
            re.IGNORECASE,
        )
        tasks = [
            f"task {task.kind} for {task.subject}"
            for task in self._tasks.unfinished()
            if named.search(json.dumps([task.holds, task.arguments]))
        ]
        return self._inventory.users(image.id) + self._other_users(image) + tasks

    async def _running_users(self, image: Image) -> Sequence[str]:
        """Return the running VMs whose QEMU was started with *image*."""
        users = []
        for guest in self._power.all_guests():
            if vm := self._inventory.vms.get(guest.id):
                running = await self._hypervisor.hardware(vm)
                if image.id in (running.kernel, running.initrd, *(d.image for d in running.disks)):
                    users.append(f"{vm.name} (until it stops)")
        return users

    async def receive(
        self,
        name: str,
        kind: str | None,
        checksum: str,
        size: int,
        pool: str,
        caller: str,
        content: AsyncIterable[bytes] | FileSource,
        file_name: str = "",
        project: str = DEFAULT_PROJECT,
        *,
        is_copy: bool = False,
    ) -> Task:
        """Receive an uploaded image and queue the task that imports it. Raises VmError.

        Without a *name*, it gets one from *file_name*, in *project*.
        """
        judge = None
        if not is_copy:
            known_as = name or full_name(project, name_from_source(file_name))
            downloads = is_checksum_url(checksum)
            await self._projects.check_image(known_as, pool or "local", downloads=downloads)
            expected = announced_bytes(content, size)
            judge = await self._projects.admit_upload(known_as, "image", expected)
        checksum = await self._read_checksum(checksum, file_name, pool or "local")
        if name:
            self._names.check(name, pool or "local")
        target = self._pools.get(pool or "local")
        received = await receive(
            self._pools,
            target,
            content,
            file_name or name,
            size=size,
            provisional=not checksum,
            progress=judge,
        )
        arguments = ImportTask.model_validate(
            {
                "id": new_id(),
                "name": name,
                "kind": kind or None,
                "sha256": checksum,
                "is_copy": is_copy,
                "received": received._asdict(),
                "project": None if name or project == DEFAULT_PROJECT else project,
            }
        )
        subject = name or full_name(project, name_from_source(received.source))
        return await self._tasks.enqueue(arguments, subject, caller=caller)

    async def fetch(self, request: ImportImage, caller: str) -> Task:
        """Queue a task that downloads an image from a web server."""
        published = request.url if is_catalog_name(request.url) else ""
        address = parse((await self.find_published(published)).url if published else request.url)
        checksum = request.checksum or request.sha256
        await self._pools.require_present([self._pools.get(request.pool).name])
        derived = stored_name(published) or name_from_source(request.url)
        name = request.name or full_name(request.project or DEFAULT_PROJECT, derived)
        self._names.check(name, request.pool)
        await self._projects.check_image(name, request.pool, downloads=True)
        arguments = FetchTask(
            id=new_id(),
            name=name,
            kind=request.kind,
            sha256=await self._read_checksum(checksum, file_name_of(address.display), request.pool),
            url=address.display,
            pool=request.pool,
            needs_credentials=bool(address.userinfo or address.query) and not published,
            catalog_name=published,
        )
        task = await self._tasks.enqueue(
            arguments, name, caller=caller, attempts=MAX_DOWNLOAD_ATTEMPTS, resumes=True
        )
        unfinished = {one.id for one in self._tasks.unfinished()}
        self._secret_urls_by_task = {
            id: url for id, url in self._secret_urls_by_task.items() if id in unfinished
        }
        if arguments.needs_credentials:
            self._secret_urls_by_task[task.id] = request.url
        return task

    async def _read_checksum(self, text: str | None, file_name: str, pool: str) -> str:
        """Return the digest for a file. A URL is read now, so that no task stores its credentials."""
        if not text or not is_checksum_url(text):
            return read_checksum(text, file_name) if text else ""
        with trio.move_on_after(CHECKSUM_TIMEOUT_SECONDS):
            return await publishers.download_checksum(
                self._pools, self._pools.get(pool), text, file_name
            )
        raise VmUnavailableError(
            f"cannot download {parse(text).display}",
            why=f"the list of checksums did not arrive within {CHECKSUM_TIMEOUT_SECONDS:g} s",
            remedy="download it yourself, and pass the file or the checksum",
        )

    def without_credentials(self, task: Task) -> Task:
        """Strip the login and query, which earlier releases stored, from a download task's URL."""
        url = str(task.arguments.get("url", ""))
        try:
            address = parse(url)
        except VmInvalidError:
            return task.model_copy(update={"arguments": task.arguments | {"url": ""}})
        if not (address.userinfo or address.query):
            return task
        self._secret_urls_by_task[task.id] = url
        scrubbed = {"url": address.display, "needs_credentials": True}
        return task.model_copy(update={"arguments": task.arguments | scrubbed})

    async def _import_uploaded_image(self, context: TaskContext, task: ImportTask) -> None:
        await self.store(context, task, Received(**task.received.model_dump()))

    async def _download_and_import_image(self, context: TaskContext, task: FetchTask) -> None:
        if task.needs_credentials and context.task.id not in self._secret_urls_by_task:
            raise VmConflictError(
                f"cannot resume the download of {task.url}",
                why="the node restarted, and the login and query of a URL are never stored",
                remedy="import the image again",
            )
        pool = self._pools.get(task.pool)
        url = self._secret_urls_by_task.get(context.task.id, task.url)
        if task.catalog_name:
            context.progress("downloading the checksum")
            entry = await self.find_published(task.catalog_name)
            checksum = task.sha256 or await publishers.fetch_checksum(self._pools, pool, entry)
            url, task = entry.url, task.model_copy(update={"sha256": checksum})
        received = await download(
            self._pools,
            pool,
            url,
            verified=bool(task.sha256),
            progress=lambda done, total: context.progress("downloading", done, total, "bytes"),
        )
        self._secret_urls_by_task.pop(context.task.id, None)
        await self.store(context, task, received)

    async def store(
        self, context: TaskContext, task: NewImage, received: Received, notes: Sequence[str] = ()
    ) -> None:
        """Verify a file, make it an image, and commit the task with *notes* as its warning."""
        context.progress("verifying the image")
        async with self._pools.changing(self._pools.get(received.pool)):
            await context.record_undo(RemoveImage(id=task.id, pool=received.pool))
            image = await store.accept(
                self._pools,
                received,
                name=task.name,
                kind=task.kind,
                checksum=task.sha256,
                id=task.id,
                progress=lambda step, done, total: context.progress(step, done, total, "bytes"),
            )
        if task.project:
            image = image.model_copy(update={"name": full_name(task.project, image.name)})
        check_image_hardware(image)
        known = await self._names.find_duplicate(image)
        if known and await self._is_spare_copy(image, known):
            await self._remove(RemoveImage(id=task.id, pool=received.pool))
            await context.commit(result=_image_task_result(known, notes))
            return
        async with (
            self._names.claimed(image, exact=bool(task.name)) as image,
            nullcontext() if task.is_copy else self._projects.reserving_image(image),
        ):
            await context.commit(
                self._inventory.image_to_record(image), result=_image_task_result(image, notes)
            )
            self._inventory.cache_image(image)

    async def _is_spare_copy(self, spare: Image, kept: Image) -> bool:
        return await is_spare_copy(self._pools, _volume_of(spare), _volume_of(kept))

    async def _remove(self, step: RemoveImage) -> None:
        """Delete the file of a failed import. Only a successful task stores an image record."""
        if step.pool in self._pools.given_up:
            return
        pool = self._pools.get(step.pool)
        async with self._pools.changing(pool):
            await pool_driver(self._pools, pool).delete_image(step.id)


def _volume_of(image: Image) -> Volume:
    return Volume(image.pool, store.image_file(image))


def image_view(image: Image) -> responses.ImageFile:
    view: responses.ImageFile = {
        "id": image.id,
        "name": image.name,
        "project": project_of(image.name),
        "kind": image.kind,
        "pool": image.pool,
        "format": image.format,
        "sha256": image.sha256,
        "size_bytes": image.size_bytes,
        "file_bytes": image.file_bytes,
        "created_at": image.created_at,
        "source": image.source,
    }
    if image.defaults is not None:
        view["defaults"] = cast("responses.ImageDefaults", image.defaults.model_dump())
    return view


def _image_task_result(image: Image, notes: Sequence[str]) -> JsonObject:
    return {"id": image.id, "name": image.name, "sha256": image.sha256, **as_warning(notes)}


def _check_image_unused(image: Image, users: Sequence[str]) -> None:
    if users:
        raise ImageInUseError.from_users(image.name, users)
