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
        """Delete this node's copy of an image, unless it is in use. A copy in a shared pool is also that of the
        other nodes."""
        deletion = self._orchestration.cluster_images.deletion
        return await deletion.delete_here(request.image, caller.principal)

    @operation(
        "cluster.image.list", "GET /cluster/images", action="image.read", answer="ClusterImageList"
    )
    async def all_in_cluster(self, caller: Caller, request: requests.ListImages) -> JsonObject:
        """The images of all nodes, also of those that are down, with their copies and uses."""
        return await self._orchestration.cluster_images.survey.list_all(request, caller.principal)

    @operation(
        "cluster.image.read",
        "GET /cluster/images/{image}",
        action="image.read",
        answer="ClusterImage",
    )
    async def view_in_cluster(self, caller: Caller, request: requests.OfClusterImage) -> JsonObject:
        """One image of the cluster."""
        return await self._orchestration.cluster_images.survey.view(request.image, caller.principal)

    @operation(
        "cluster.image.delete",
        "DELETE /cluster/images/{image}",
        action="image.delete",
        answer="Deleted",
    )
    async def delete_in_cluster(
        self, caller: Caller, request: requests.OfClusterImage
    ) -> JsonObject:
        """Delete all copies of an image, unless it is in use on any node. A node that is down deletes its copy
        when it returns."""
        deletion = self._orchestration.cluster_images.deletion
        return await deletion.delete_everywhere(request.image, caller.principal)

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
