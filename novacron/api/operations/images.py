"""Operations on images and storage pools."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, members, operation
from novacron.orchestration.storage.component import Storage
from novacron.orchestration.storage.images.component import VmImages

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.storage.images.requests import (
        CreateImage,
        ImportImage,
        ListImages,
        OfClusterImage,
        OfImage,
    )
    from novacron.orchestration.storage.requests import CheckPools, GiveUpPool, OfPool


class Images(Group):
    orchestrated = True

    @operation("image.list", "GET /images", action="image.read")
    @members("kind sha256", shows="images")
    async def list_images(self, caller: Caller, request: ListImages) -> responses.ImageList:
        """List this node's images: disks, ISOs and kernels."""
        return {"images": list((await self._use(VmImages)).images.list(request))}

    @operation("image.catalog", "GET /image-catalog", action="image.read")
    @members(shows="all")
    async def list_published(
        self, caller: Caller, request: Nothing
    ) -> responses.PublishedImageList:
        """List the images that can be downloaded by name, such as debian/13."""
        return {"catalog": list(await (await self._use(VmImages)).images.list_published())}

    @operation("image.read", "GET /images/{image}")
    @members("image:image", shows="image")
    async def view(self, caller: Caller, request: OfImage) -> responses.Image:
        """Get one image."""
        return (await self._use(VmImages)).images.view(request.image)

    # The admission of the image refuses a URL unless the project allows downloads.
    @operation("image.import", "POST /images")
    @members("name:new project:project pool:pool url checksum kind sha256")
    async def fetch(self, caller: Caller, request: ImportImage) -> responses.TaskStarted:
        """Download an image from a URL or the catalog.

        The image becomes visible once it is verified. The task's result has its `id` and `name`.
        """
        return self._task_response(
            await (await self._use(VmImages)).images.fetch(request, str(caller))
        )

    @operation("image.create", "POST /vms/{vm}/image")
    @members("vm:vm name:new-beside pool:pool snapshot disk")
    async def create(self, caller: Caller, request: CreateImage) -> responses.TaskStarted:
        """Create an image from a disk of a VM or of its snapshot, with the VM's hardware as the
        defaults of new VMs. The task's result has its `id` and `name`."""
        return self._task_response(
            await (await self._use(VmImages)).templates.create(request, str(caller))
        )

    @operation("image.delete", "DELETE /images/{image}")
    @members("image:own-image")
    async def delete(self, caller: Caller, request: OfImage) -> responses.Deleted:
        """Delete this node's copy of an image, unless it is in use.

        A copy in a shared pool is deleted for the other nodes too.
        """
        deletion = (await self._use(VmImages)).cluster.deletion
        return await deletion.delete_local(request.image, caller.principal)

    @operation("cluster.image.list", "GET /cluster/images", action="image.read")
    @members("kind sha256", shows="images")
    async def list_in_cluster(
        self, caller: Caller, request: ListImages
    ) -> responses.ClusterImageList:
        """List the images of all nodes, including nodes that are down, with their copies and uses."""
        return await (await self._use(VmImages)).cluster.survey.list_cluster_images(
            request, caller.principal
        )

    @operation("cluster.image.read", "GET /cluster/images/{image}", action="image.read")
    @members("image:image", shows="image")
    async def view_in_cluster(
        self, caller: Caller, request: OfClusterImage
    ) -> responses.ClusterImage:
        """Get one image with its copies on all nodes."""
        return await (await self._use(VmImages)).cluster.survey.describe_image(
            request.image, caller.principal
        )

    @operation("cluster.image.delete", "DELETE /cluster/images/{image}", action="image.delete")
    @members("image:own-image")
    async def delete_in_cluster(self, caller: Caller, request: OfClusterImage) -> responses.Deleted:
        """Delete all copies of an image, unless it is in use on any node.

        A node that is down deletes its copy when it returns.
        """
        deletion = (await self._use(VmImages)).cluster.deletion
        return await deletion.delete_everywhere(request.image, caller.principal)

    @operation("pool.list", "GET /pools", action="vm.read")
    @members(shows="pools")
    async def list_pools(self, caller: Caller, request: Nothing) -> responses.PoolList:
        """List the storage pools with their size and free space."""
        views = await (await self._use(Storage)).pools.describe_pools()
        nodes_of = (await self._use(VmImages)).cluster.pool_nodes
        return {"pools": [view | {"nodes": nodes_of(view["id"])} for view in views]}

    @operation("pool.read", "GET /pools/{pool}", action="vm.read")
    @members("pool:pool", shows="pool")
    async def view_pool(self, caller: Caller, request: OfPool) -> responses.Pool:
        """Get one storage pool, as this node sees it."""
        from novacron.api.operations.single_items import only

        views = await (await self._use(Storage)).pools.describe_pools()
        found = (one for one in views if one["name"] == request.pool)
        view = only(found, "pool", request.pool, "novacron pool")
        return view | {"nodes": (await self._use(VmImages)).cluster.pool_nodes(view["id"])}

    @operation("pool.check", "POST /pools/check")
    @closed()
    async def check_pools(self, caller: Caller, request: CheckPools) -> responses.PoolReport:
        """Check storage pools for orphaned, missing or corrupt files.

        Compares records, backing chains and files. Differences are reported as findings, not
        errors.
        """
        return await (await self._use(Storage)).pools.check(request.pool, repair=request.repair)

    @operation("pool.give_up", "POST /pools/{pool}/give-up", dry_run="on request")
    @closed()
    async def give_up_pool(self, caller: Caller, request: GiveUpPool) -> responses.PoolLosses:
        """Give up a pool that is gone for good, so that what this node had in it can be deleted.

        Deletes nothing. A pool that is present is refused; one that returns stays unused until it
        is accepted.
        """
        return await (await self._use(Storage)).lost_pools.give_up(request)

    @operation("pool.accept", "POST /pools/{pool}/accept")
    @closed()
    async def accept_pool(self, caller: Caller, request: OfPool) -> responses.Pool:
        """Accept a new or replaced directory as the pool. VMs whose files are missing cannot start."""
        return await (await self._use(Storage)).pools.accept(request.pool)
