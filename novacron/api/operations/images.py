"""Operations on images, and the pools they lie in."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, operation
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration import requests


class Images(Group):
    orchestrated = True

    @operation("image.list", "GET /images", action="image.read", answer="ImageList")
    async def all(self, caller: Caller, request: requests.ListImages) -> JsonObject:
        """The images of this node: disks, installation media, kernels."""
        return {"images": list(self._orchestration.images.list(request))}

    @operation("image.read", "GET /images/{image}", answer="Image")
    async def view(self, caller: Caller, request: requests.OfImage) -> JsonObject:
        """One image."""
        return self._orchestration.images.view(request.image)

    @operation("image.import", "POST /images")
    async def fetch(self, caller: Caller, request: requests.ImportImage) -> JsonObject:
        """Fetch an image from a web server. It becomes visible once it is checked. The task's result
        has its `id` and `name`."""
        return self._started(await self._orchestration.images.fetch(request, str(caller)))

    @operation("image.delete", "DELETE /images/{image}", answer="Deleted")
    async def delete(self, caller: Caller, request: requests.OfImage) -> JsonObject:
        """Delete an image. One that a machine stands on is refused."""
        return await self._orchestration.images.delete(request.image)

    @operation("pool.list", "GET /pools", action="vm.read", answer="PoolList")
    async def pools(self, caller: Caller, request: Nothing) -> JsonObject:
        """The directories that disks and images lie in, and their space."""
        return await self._orchestration.pools()

    @operation("pool.check", "POST /pools/check", answer="PoolReport")
    async def check_pools(self, caller: Caller, request: requests.CheckPools) -> JsonObject:
        """Compare records, backing chains and files, and name what is orphaned, missing or broken. Differences
        are findings, not errors."""
        return await self._orchestration.pool_service.check(request.pool, repair=request.repair)

    @operation("pool.accept", "POST /pools/{pool}/accept", answer="Pool")
    async def accept_pool(self, caller: Caller, request: requests.OfPool) -> JsonObject:
        """Take a new or replaced directory for the pool. VMs whose files it lacks do not start."""
        return await self._orchestration.pool_service.accept(request.pool)
