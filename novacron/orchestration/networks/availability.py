"""Admission control for guest networks: whether this node can connect a VM's NICs."""

from __future__ import annotations

from typing import Final

import trio

from novacron.orchestration.frame.cluster_records import assumed_networks, is_released
from novacron.orchestration.host.guest_networks import networks_of
from novacron.orchestration.networks.addresses import addresses_of, why_misfit
from novacron.orchestration.networks.ledger import NicLedger, address_key, port_key
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.parsing.address import join_address
from novacron.parsing.project_names import name_for
from novacron.vm.errors import VmConflictError, VmNotFoundError, VmUnavailableError
from novacron.vm.spec import Nic, Publish, Vm

REPORT_SECONDS: Final = 10.0
"""How long to wait for the replica of a node that has just booted, or a new network's setup."""
POLL_SECONDS: Final = 0.1


class NetworkAvailability:
    """Decides from the replica, so that an existing VM starts without a quorum."""

    def __init__(self, topology: NetworkTopology) -> None:
        self._topology = topology
        self._ledger = NicLedger(topology)

    def ready_networks(self) -> list[str]:
        """Return the names of the networks to which this node can attach a NIC."""
        own = self._topology.nodes.get(self._topology.own_id)
        ready = set(own.ready if own else ())
        return sorted(name for name, one in self._topology.networks.items() if one.id in ready)

    async def check(self, vm: Vm, what: str, *, arriving: bool) -> None:
        """Like :meth:`check_now`, but give this node time to learn of a network and set it up."""
        if not (names := networks_of(vm) - assumed_networks()):
            return
        if arriving and not self._topology.cluster.is_in_cluster:
            # It has no network, and a refusal must not start the cluster state.
            self.check_now(vm, what, arriving=True)
        with trio.move_on_after(REPORT_SECONDS):
            collections = await self._topology.cluster.start()
            if not names <= self._topology.networks.keys():
                await collections.synchronized.wait()
            while True:
                if not (arriving and any(map(self._is_being_set_up, names))):
                    break
                await trio.sleep(POLL_SECONDS)
        self.check_now(vm, what, arriving=arriving)

    def check_now(self, vm: Vm, what: str, *, arriving: bool) -> None:
        """Raise VmError if a network of *vm* is missing, or, if the VM is *arriving*, not ready.

        A VM that is already here just tries: this node's record may date from its previous boot.
        """
        for name in sorted(networks_of(vm) - assumed_networks()):
            if name not in self._topology.networks and not self._topology.cluster.is_complete:
                raise VmUnavailableError(
                    what,
                    why=f"this node has no record of network {name}, and has not reached a quorum since it started",
                    remedy="check the voters with `novacron cluster status`",
                )
            if name not in self._topology.networks:
                raise VmNotFoundError(
                    what,
                    why=f"the VM's network {name} does not exist",
                    remedy=f"create it: novacron network create {name} --subnet SUBNET, or --bridge BRIDGE for a lan; or remove the NIC: novacron vm nic remove {vm.name} {name}",
                    missing="network",
                )
            if arriving and name not in self.ready_networks():
                raise VmUnavailableError(
                    what,
                    why=f"this node lacks network {name}: {self._problem(name) or 'it is not set up yet'}",
                    remedy=f"choose another node; `novacron network show {name}` lists them",
                )

    def check_addresses(self, vm: Vm, what: str) -> None:
        """Raise VmConflictError if another VM has an address of *vm*, as after it was forgotten."""
        for nic in vm.nics:
            if nic.network and (why := self._why_unusable(vm, nic)):
                raise VmConflictError(
                    what,
                    why=why,
                    remedy=f"replace the NIC: novacron vm nic remove {vm.name} {nic.network}, then novacron vm nic add",
                )

    def check_host_ports(self, vm: Vm, ports: list[Publish]) -> None:
        """Raise VmConflictError if a gateway would intercept a port that QEMU is to forward."""
        for port in ports:
            holder = self._ledger.holder(port_key(port), port.host_address, vm.id)
            if holder is not None and not port.host_address.startswith("127."):
                user = name_for(vm.name, holder.vm_name, "VM")
                if user == holder.vm_name:
                    user += f" in network {holder.network}"
                raise VmConflictError(
                    f"cannot publish {join_address(port.host_address, port.host_port)} for {vm.name}",
                    why=f"the port is in use by {user}",
                    remedy="choose another port",
                )

    def _why_unusable(self, vm: Vm, nic: Nic) -> str:
        record = self._topology.nics.get(nic.mac.lower())
        if record is not None and record.vm_id != vm.id and not is_released(record.vm_id):
            return (
                f"the MAC address {nic.mac} is in use by {name_for(vm.name, record.vm_name, 'VM')}"
            )
        for address in addresses_of(nic):
            if holder := self._ledger.holder(address_key(nic.network, address), address, vm.id):
                return (
                    f"the address {address} is in use by {name_for(vm.name, holder.vm_name, 'VM')}"
                )
        return why_misfit(nic, self._topology.find(nic.network or ""))

    def _problem(self, name: str) -> str:
        own = self._topology.nodes.get(self._topology.own_id)
        return own.problems.get(name, "") if own else ""

    def _is_being_set_up(self, name: str) -> bool:
        known = name in self._topology.networks
        return known and name not in self.ready_networks() and not self._problem(name)
