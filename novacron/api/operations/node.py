"""Operations on the node as a VM host."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio

from novacron.api.errors import NotHereError
from novacron.api.operations.directory import directory_checks
from novacron.api.operations.operation import Group, closed, operation
from novacron.log.component import FILE_NAME
from novacron.log.pages import read_page
from novacron.log.records import LogFilter
from novacron.orchestration.availability.drains.component import Drains
from novacron.orchestration.checks.doctor.component import HostDoctor
from novacron.orchestration.vms.component import Vms
from novacron.orchestration.vms.metrics.component import VmMetrics

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.log_requests import ReadNodeLog
    from novacron.api.operations.requests import Nothing
    from novacron.network import Network
    from novacron.orchestration.availability.drains.requests import DrainNode
    from novacron.orchestration.checks.doctor.requests import RunDoctor
    from novacron.orchestration.frame.requests import Cordon
    from novacron.orchestration.nodes.addresses.requests import SetDataNetwork, SetSecondAddress
    from novacron.orchestration.nodes.addresses.second_address import SecondAddress
    from novacron.orchestration.vms.metrics.requests import ReadUsage


class Node(Group):
    orchestrated = True
    _log_readers: trio.CapacityLimiter | None = None

    @operation("node.capacity", "GET /node/capacity", action="vm.read")
    @closed()
    async def capacity(self, caller: Caller, request: Nothing) -> responses.Capacity:
        """Get this host's capacity for VMs, its committed resources and its QEMU version."""
        return await (await self._use(Vms)).capacity.view()

    @operation("node.cordon", "POST /node/cordon")
    @closed()
    async def cordon(self, caller: Caller, request: Cordon) -> responses.Capacity:
        """Stop placing new VMs on this node. Existing VMs keep running and can be started."""
        return await (await self._use(Vms)).capacity.cordon(request.reason, request.until)

    @operation("node.uncordon", "POST /node/uncordon", action="node.cordon")
    @closed()
    async def uncordon(self, caller: Caller, request: Nothing) -> responses.Capacity:
        """Allow new VMs on this node again."""
        return await (await self._use(Vms)).capacity.uncordon()

    @operation("node.drain", "POST /node/drain")
    @closed()
    async def drain(self, caller: Caller, request: DrainNode) -> responses.TaskStarted:
        """Cordon this node and migrate its VMs to other nodes. Running VMs migrate live."""
        return self._task_response(
            await (await self._use(Drains)).drainer.drain(request, str(caller))
        )

    @operation("node.drain.plan", "POST /node/drain/plan", action="node.drain", dry_run="always")
    @closed()
    async def plan_drain(self, caller: Caller, request: DrainNode) -> responses.DrainPlan:
        """Show where each VM would migrate if this node were drained, and in `plan` what that would
        end. Migrates nothing."""
        from novacron.api.operations.plans.maintenance import Changes
        from novacron.api.operations.plans.planning import Planning

        drain, destinations = await (await self._use(Drains)).drainer.plan(request)
        describe = partial(Changes(self._services).of_drain, request, destinations)
        drain["plan"] = await Planning(self._services).dry_run(describe, caller)
        return drain

    @operation("node.undrain", "POST /node/undrain", action="node.drain")
    @closed()
    async def undrain(self, caller: Caller, request: Nothing) -> responses.TaskStarted:
        """Uncordon this node and migrate back the VMs that the drain moved away."""
        return self._task_response(await (await self._use(Drains)).drainer.undrain(str(caller)))

    @operation("node.usage", "GET /node/usage", action="vm.read")
    @closed()
    async def usage(self, caller: Caller, request: ReadUsage) -> responses.UsageHistory:
        """Get this host's CPU, memory, disk and network usage history."""
        return await (await self._use(VmMetrics)).usage.store.view(request.span)

    @operation("node.doctor", "POST /node/doctor", lasts="timeout_seconds")
    @closed()
    async def doctor(self, caller: Caller, request: RunDoctor) -> responses.DoctorReport:
        """Check this host from within the running services, with a remedy for each finding.

        Starts and removes a small test VM. Failed checks are reported as findings, not errors.
        """
        doctor, security = await self._use(HostDoctor), self._services.security
        more = await directory_checks(self._services)
        return await doctor.run_host_checks(request.timeout_seconds, security.api_certificate, more)

    # Not orchestrated: the log matters most on a node whose VM layer has not started.
    @operation("log.list", "GET /node/log", action="log.read", orchestrated=False, gathered=True)
    @closed()
    async def read_log(self, caller: Caller, request: ReadNodeLog) -> responses.LogPage:
        """List the lines of this node's log, newest first; pass `next` as `before` to continue.

        One call searches at most 4 MiB of the log, and returns at most 512 KiB of it.
        """
        if not self._services.configuration.loaded.settings.system.log_file:
            raise NotHereError(
                "this node keeps no log file",
                why="it is configured to log to standard error only",
                remedy="under systemd, run `journalctl -u novacron` on its host",
                key="system.log_file",
            )
        path = self._services.directory.log / FILE_NAME
        wanted = LogFilter(**request.model_dump(exclude={"limit", "before", "after"}))
        # One at a time: parsing competes with the event loop for the interpreter.
        self._log_readers = self._log_readers or trio.CapacityLimiter(1)
        try:
            return await trio.to_thread.run_sync(
                partial(read_page, path, wanted, request.limit, request.before, request.after),
                limiter=self._log_readers,
                abandon_on_cancel=True,
            )
        except OSError as exc:
            raise NotHereError(
                f"cannot read the log in {path.parent}",
                why=exc.strerror or str(exc),
                remedy="make the log files regular files that the node's user can read; under systemd, `journalctl -u novacron` on the host has the same lines",
            ) from exc


class Addresses(Group):
    """The cluster's two networks."""

    orchestrated = True

    @operation("node.address.read", "GET /node/address", action="peers.read")
    @closed()
    async def addresses(self, caller: Caller, request: Nothing) -> responses.NodeAddresses:
        """Get this node's addresses, its paths to the other nodes, and the networks that etcd uses."""
        return await self._addresses()

    @operation("node.address.set", "POST /node/address")
    @closed()
    async def set_address(
        self, caller: Caller, request: SetSecondAddress
    ) -> responses.NodeAddresses:
        """Add or change this node's second address, after the other nodes have tried it.

        Refused if a node with a second address cannot reach it, or while the present one is the
        only working path to a node. etcd follows later; the response's ``etcd`` shows how far it is.
        """
        caller.facts.update(address=request.address, force=request.force)
        second, configuration = await self._second_address(), self._services.configuration
        return await self._addresses(
            await second.set(request.address, configuration, force=request.force)
        )

    @operation("node.address.remove", "DELETE /node/address")
    @closed()
    async def remove_address(self, caller: Caller, request: Nothing) -> responses.NodeAddresses:
        """Remove this node's second address, unless it is the only working path to a node."""
        caller.facts["address"] = self._network.paths.own_second
        await (await self._second_address()).remove(self._services.configuration)
        return await self._addresses()

    @operation("cluster.data_network.read", "GET /cluster/data-network", action="peers.read")
    @closed()
    async def data_network(self, caller: Caller, request: Nothing) -> responses.DataNetwork:
        """Get the network for migrations, replicas and transfers, and each node's address in it."""
        from novacron.orchestration.frame.records.data_network import named_network
        from novacron.orchestration.nodes.addresses import views

        cluster = self._orchestration.context.cluster
        await cluster.load(within=5.0)
        return await views.data_network(self._network, named_network(cluster))

    @operation("cluster.data_network.set", "POST /cluster/data-network")
    @closed()
    async def set_data_network(
        self, caller: Caller, request: SetDataNetwork
    ) -> responses.DataNetwork:
        """Name the network for migrations, replicas and transfers. Open links move to it."""
        from novacron.orchestration.nodes.addresses.views import parse_subnet

        caller.facts["subnet"] = request.subnet
        return await self._name_data_network(parse_subnet(request.subnet))

    @operation("cluster.data_network.remove", "DELETE /cluster/data-network")
    @closed()
    async def remove_data_network(self, caller: Caller, request: Nothing) -> responses.DataNetwork:
        """Have migrations, replicas and transfers use the nodes' first addresses again."""
        return await self._name_data_network("")

    @property
    def _network(self) -> Network:
        assert self._services.network is not None
        return self._services.network

    async def _second_address(self) -> SecondAddress:
        second = (await self._use(HostDoctor)).second_address
        assert second is not None
        return second

    async def _addresses(self, notes: Sequence[str] = ()) -> responses.NodeAddresses:
        from novacron.orchestration.frame.records.data_network import named_network
        from novacron.orchestration.nodes.addresses.etcd import etcd_networks
        from novacron.orchestration.nodes.addresses.views import node_addresses

        subnet = named_network(self._orchestration.context.cluster)
        etcd = await etcd_networks(self._orchestration.context.cluster)
        return node_addresses(self._network, subnet, etcd, notes)

    async def _name_data_network(self, subnet: str) -> responses.DataNetwork:
        from novacron.orchestration.frame.records.data_network import name_network
        from novacron.orchestration.nodes.addresses import views

        await name_network(self._orchestration.context.cluster, subnet)
        return await views.data_network(self._network, subnet)
