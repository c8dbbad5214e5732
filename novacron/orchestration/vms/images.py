"""Operations on images: bring them here, look at them, delete them."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Sequence
from pathlib import Path

import trio

from novacron.component import JsonObject
from novacron.orchestration.requests import ImportImage, ListImages
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.vms.inventory import Inventory
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Image, new_id
from novacron.vm.storage import images
from novacron.vm.storage.download import download
from novacron.vm.storage.incoming import Received, receive
from novacron.vm.storage.layers import standing_on
from novacron.vm.storage.pools import Pools

ATTEMPTS = 3
"""Attempts at a download: a web server that hangs up is asked again."""


class Images:
    """The images of this node."""

    def __init__(
        self,
        inventory: Inventory,
        pools: Pools,
        tasks: Tasks,
        replica_users: Callable[[Image], list[str]],
    ) -> None:
        self._replica_users = replica_users
        self._inventory = inventory
        self._pools = pools
        self._tasks = tasks
        tasks.handle("image.import", self._import)
        tasks.handle("image.fetch", self._fetch)
        tasks.undo("remove_image", self._remove, safe_later=True)

    def list(self, wanted: ListImages) -> Sequence[JsonObject]:
        """By name."""
        return [
            self._view(image)
            for image in sorted(self._inventory.images.values(), key=lambda one: one.name.lower())
            if wanted.kind in (None, image.kind) and wanted.sha256 in (None, image.sha256)
        ]

    def view(self, reference: str) -> JsonObject:
        return self._view(self._inventory.image(reference))

    def _view(self, image: Image) -> JsonObject:
        return image.model_dump(exclude={"file"}) | {"used_by": self._inventory.users(image.id)}

    async def delete(self, reference: str) -> JsonObject:
        """Raises VmConflictError: machines need it."""
        image = self._inventory.image(reference)
        if users := self._inventory.users(image.id) + self._replica_users(image):
            more = f" and {len(users) - 5} more" if len(users) > 5 else ""
            raise VmConflictError(
                f"cannot delete the image {image.name}",
                why=f"{', '.join(users[:5])}{more} cannot be without it",
                remedy="delete these machines first",
            )
        if busy := self._tasks.busy(image.id):
            raise VmConflictError(
                f"cannot delete the image {image.name}", why=f"a task works with it ({busy})"
            )
        pool = self._pools.get(image.pool)
        if pool.shared and (users := await standing_on(pool, images.image_file(image))):
            raise VmConflictError(
                f"cannot delete the image {image.name}",
                why=f"machines of other nodes stand on it in the pool {pool.name}: "
                + ", ".join(users[:5]),
                remedy="delete these machines first, where they are",
            )
        # The record first: a file that stays takes space, a record without a file fails machines.
        await self._inventory.drop_image(image.id)
        await images.remove(pool, image.id)
        return {"deleted": image.id}

    async def receive(
        self,
        name: str,
        kind: str | None,
        sha256: str,
        size: int,
        pool: str,
        caller: str,
        chunks: AsyncIterable[bytes],
        file_name: str = "",
    ) -> Task:
        """Take an image that its sender streams; what is left to do then is a task.

        Raises VmError: it cannot be taken.
        """
        if sha256:
            sha256 = images.read_sha256(sha256)
        if name:
            self._check_name(name)
        target = self._pools.get(pool or "local")
        received = await receive(self._pools, target, chunks, file_name or name, size=size)
        return await self._tasks.submit(
            "image.import",
            name or images.name_of(received.source),
            {
                "received": received._asdict() | {"path": str(received.path)},
                "name": name,
                "kind": kind,
                "sha256": sha256,
                "id": new_id(),
            },
            caller=caller,
        )

    async def fetch(self, wanted: ImportImage, caller: str) -> Task:
        """Get an image from a web server."""
        self._pools.get(wanted.pool)
        name = wanted.name or images.name_of(wanted.url)
        self._check_name(name)
        arguments = wanted.model_dump() | {
            "name": name,
            "sha256": images.read_sha256(wanted.sha256) if wanted.sha256 else "",
            "id": new_id(),
        }
        return await self._tasks.submit(
            "image.fetch", name, arguments, caller=caller, attempts=ATTEMPTS, resumes=True
        )

    def _check_name(self, name: str) -> None:
        for image in self._inventory.images.values():
            if image.name.lower() == name.lower():
                raise VmConflictError(
                    f"there is an image {image.name} already",
                    remedy="give another name with --name; "
                    f"`novacron image show {image.name}` shows that one",
                )

    # --- Tasks -----------------------------------------------------------------------------------

    async def _import(self, running: TaskContext) -> None:
        received = dict(running.task.arguments["received"])
        await self._accept(running, Received(**received | {"path": Path(received["path"])}))

    async def _fetch(self, running: TaskContext) -> None:
        arguments = running.task.arguments
        pool = self._pools.get(arguments["pool"])
        received = await download(
            self._pools,
            pool,
            arguments["url"],
            verified=bool(arguments["sha256"]),
            progress=lambda done, total: running.progress("downloading", done, total, "bytes"),
        )
        await self._accept(running, received)

    async def _accept(self, running: TaskContext, received: Received) -> None:
        arguments = running.task.arguments
        running.progress("checking it")
        await running.undo_with("remove_image", id=arguments["id"], pool=received.pool)
        image = await images.accept(
            self._pools,
            received,
            name=arguments["name"],
            kind=arguments.get("kind"),
            sha256=arguments["sha256"],
            id=arguments["id"],
        )
        if not arguments["name"]:
            image = image.model_copy(update={"name": self._free_name(image.name)})
        await running.commit(
            self._inventory.image_changes(image),
            result={"id": image.id, "name": image.name, "sha256": image.sha256},
        )
        self._inventory.image_kept(image)

    def _free_name(self, name: str) -> str:
        """*name*, or it with a number behind where an image has it: nobody chose it."""
        taken = {image.name.lower() for image in self._inventory.images.values()}
        free, number = name, 2
        while free.lower() in taken:
            free, number = f"{name[:58]}-{number}", number + 1
        return free

    async def _remove(self, id: str, pool: str) -> None:
        await images.remove(self._pools.get(pool), id)
        with trio.CancelScope(shield=True):
            await self._inventory.drop_image(id)
