"""Saves the networks that this node's VMs use, and restores them to a state that lacks them.

That happens when a standalone node joins a cluster, and when the cluster state was lost.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from novacron.cluster.state.errors import StateError
from novacron.database.host_records import HostRecords, Put, Remove
from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.frame.watches import whole
from novacron.orchestration.host.guest_networks import networks_of
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.networks.definition import check_new, new_id
from novacron.orchestration.networks.network_store import change_network
from novacron.orchestration.networks.records import NETWORKS, GuestNetwork, NicRecord
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.pacing.retry import RetryPolicy
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm

log = logging.getLogger("novacron.orchestration")

RETRY_SECONDS: Final = 1.0
_KIND: Final = "network"


class SavedNetworks:
    def __init__(
        self, topology: NetworkTopology, inventory: Inventory, records: HostRecords
    ) -> None:
        self._topology = topology
        self._inventory = inventory
        self._records = records
        self._saved: dict[str, GuestNetwork] = {}
        self._refusals: dict[str, str] = {}
        self._is_loaded = False
        self.controller = Controller(
            "save the networks of VMs",
            self._reconcile,
            watches=[topology.cluster.watch(NETWORKS, whole)],
            retry=RetryPolicy(delay=RETRY_SECONDS, factor=1),
            expected=(StateError,),
        )
        inventory.observers.append(self._on_vm_change)

    async def _reconcile(self, key: str) -> None:
        """Do nothing until a local VM has a guest network."""
        if not self._is_loaded:
            if not self._needed():
                return
            await self._load()
            await self._topology.cluster.start()
            self._is_loaded = True
        await self._save()
        if self._topology.cluster.is_synchronized:
            await self._restore_missing()

    async def _load(self) -> None:
        for body in await self._records.load(_KIND):
            try:
                network = NETWORKS.decode(body.encode(errors="replace"))
            except ValueError as exc:
                log.warning("ignoring an unreadable saved network: %s", exc)
            else:
                self._saved[network.name] = network

    def _on_vm_change(self, before: Vm | None, after: Vm | None) -> None:
        old, new = (networks_of(vm) if vm else frozenset() for vm in (before, after))
        if old != new:
            self.controller.enqueue(WHOLE)

    def _needed(self) -> set[str]:
        return {name for vm in self._inventory.vms.values() for name in networks_of(vm)}

    async def _save(self) -> None:
        known = {**self._saved, **self._topology.networks}
        wanted = {name: known[name] for name in self._needed() if name in known}
        if wanted != self._saved:
            await self._records.apply(
                *(Remove(_KIND, name) for name in self._saved.keys() - wanted.keys()),
                *(Put(_KIND, name, None, one.model_dump_json()) for name, one in wanted.items()),
            )
            self._saved = wanted

    async def _restore_missing(self) -> None:
        for name in sorted(self._saved.keys() - self._topology.networks.keys()):
            try:
                await change_network(self._topology, name, partial(self._restored, name))
            except VmConflictError as exc:
                if self._refusals.get(name) != exc.why:
                    log.error("%s: %s", exc.what, exc.why)
                self._refusals[name] = exc.why

    def _restored(
        self, name: str, networks: Mapping[str, GuestNetwork], nics: Sequence[NicRecord]
    ) -> GuestNetwork | None:
        if name in networks or name not in self._needed():
            return networks.get(name)
        network, others = self._saved[name], networks.values()
        check_new(network, others, f"cannot restore network {name}, which VMs on this node use")
        id = new_id(others) if any(one.id == network.id for one in others) else network.id
        # One node's default must not redirect the new VMs of the cluster that it joins.
        return network.model_copy(update={"id": id, "default": False})
