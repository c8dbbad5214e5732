"""Resolves what a create request leaves to the cluster: networks, CPU model, VM and image names.

It changes nothing, so a dry run can use it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NewType

from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.guest_networks import Reservations
from novacron.orchestration.host.hooks import Replaced
from novacron.orchestration.host.relations import check_same_project
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.status import HeldImage
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.baseline import common_type
from novacron.orchestration.scheduler.cluster_cpu import ClusterCpu
from novacron.orchestration.storage.images.fetcher import ImageFetcher, with_references
from novacron.tasks.references import pinned
from novacron.vm.errors import VmNotFoundError
from novacron.vm.spec import NO_VM_ID
from novacron.vm.storage.images.names import content_reference

ResolvedRequest = NewType("ResolvedRequest", CreateVm)
"""A request that can be planned. Every release accepts it as an ordinary ``vm.create``."""


class RequestResolver:
    """Each method raises VmError for a request that no node could carry out."""

    def __init__(
        self, host: Host, context: NodeContext, nodes: NodeServices, fetcher: ImageFetcher
    ) -> None:
        self._hypervisor = host.hypervisor
        self._name_guard = host.admission.names
        self._reservations = Reservations(context.hooks)
        self._own = nodes.own
        self._neighbours = nodes.neighbours
        self._names = nodes.names
        self._fetcher = fetcher
        self.cpu = ClusterCpu(host, context, nodes)

    async def for_any_node(
        self, request: CreateVm, neighbours: Sequence[Neighbour], replaced: Replaced | None = None
    ) -> tuple[ResolvedRequest, Collection[HeldImage]]:
        """Return a request that means the same on every node, and the images that it needs.

        The result depends on the reports of *neighbours*, so it is outdated when they are.
        """
        request = await self._with_name_and_networks_checked(request, replaced)
        model = await self.cpu.for_request(request.cpu_model, neighbours)
        await self._check_unreported(request, neighbours)
        request = self._resolve_affinity(request, neighbours)
        request = await self._fetcher.resolve_catalog_name(request)
        request = await self._fetcher.with_image_defaults(request)
        images = await self._fetcher.required_images(request)
        request = with_references(
            request, {key: content_reference(image) for key, image in images.items()}
        )
        return ResolvedRequest(request.model_copy(update={"cpu_model": model})), images.values()

    async def for_this_node(
        self, request: CreateVm, *, is_placed: bool, replaced: Replaced | None = None
    ) -> ResolvedRequest:
        """Resolve a request for which no other node is considered.

        *is_placed*: the operator or another node chose this one, so the VMs that the affinity
        rules name are not looked up.
        """
        neighbours = await self._neighbours.query_changes(only=())
        request = await self._with_name_and_networks_checked(request, replaced)
        request = request if is_placed else self._resolve_affinity(request, ())
        model = await self.cpu.for_request(request.cpu_model, neighbours)
        request = await self._fetcher.resolve_catalog_name(request)
        request = await self._fetcher.with_image_defaults(request)
        return ResolvedRequest(request.model_copy(update={"cpu_model": model}))

    async def after_fetch(self, stored: CreateVm) -> ResolvedRequest:
        """Take up a request that has waited for its images; a default network may be new."""
        stored = await self._fetcher.with_image_defaults(stored)
        return ResolvedRequest(await self._reservations.with_default_network(stored))

    async def _with_name_and_networks_checked(
        self, request: CreateVm, replaced: Replaced | None
    ) -> CreateVm:
        id = replaced.vm.id if replaced else NO_VM_ID
        await self._name_guard.check(request.name, id)
        request = await self._reservations.with_default_network(request)
        await self._reservations.check_request(request, id)
        return request

    async def machine_type(self) -> str:
        """Return the newest machine type that all nodes have."""
        qemu = (await self._hypervisor.capabilities()).qemu
        return common_type(qemu, (one.host for one in self._neighbours.cached()))

    async def _check_unreported(self, request: CreateVm, neighbours: Sequence[Neighbour]) -> None:
        """Raise VmUnresponsiveError if a silent node may have a VM that an affinity rule names.

        A VM that was created a moment ago is in no earlier report of its node.
        """
        related = (*request.near, *request.away_from)
        silent = [one for one in neighbours if one.state == "silent"] if related else ()
        if not silent:
            return
        check_same_project(request.name, related)
        lists = [self._own.vms(), *(one.vms for one in neighbours)]
        for name in related:
            if not any(vms.vms_named(name) for vms in lists):
                await self._names.check_absent(pinned(name), silent)
                return

    def _resolve_affinity(self, request: CreateVm, neighbours: Sequence[Neighbour]) -> CreateVm:
        """Normalise the VM names in a request's affinity rules. Raises VmError."""
        check_same_project(request.name, (*request.near, *request.away_from))
        lists = [self._own.vms(), *(one.vms for one in neighbours)]
        names = {
            name.lower(): vm["name"]
            for name in (*request.near, *request.away_from)
            for vms in lists
            for vm in vms.vms_named(name)
        }
        found = {}
        for field in ("near", "away_from"):
            requested = getattr(request, field)
            if unknown := [name for name in requested if name.lower() not in names]:
                raise VmNotFoundError(
                    f"cannot place {request.name}",
                    why=f"VM {unknown[0]} not found",
                    remedy="list the VMs with `novacron vm list`",
                    missing="vm",
                )
            if requested:
                found[field] = tuple(names[name.lower()] for name in requested)
        return request.model_copy(update=found) if found else request
