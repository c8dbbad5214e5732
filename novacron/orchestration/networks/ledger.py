"""Writes a NIC's record together with the claims that make its addresses and ports unique."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

import trio

from novacron.cluster.state.errors import StateUnavailableError
from novacron.cluster.state.store import MAX_CHANGES, Delete, Expect, Put, Revision
from novacron.orchestration.frame.cluster_records import is_released
from novacron.orchestration.networks.addresses import addresses_of
from novacron.orchestration.networks.records import (
    CLAIMS,
    GUARDS,
    NETWORKS,
    NICS,
    Claim,
    Guard,
    GuestNetwork,
    NicRecord,
)
from novacron.orchestration.networks.topology import NetworkTopology
from novacron.parsing.address import join_address
from novacron.parsing.project_names import name_for
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Nic, Publish, Vm

WILDCARDS: Final = ("0.0.0.0", "::")
MAX_ATTEMPTS: Final = 20

Change = Callable[[NicRecord | None], NicRecord | None]


class TakenError(VmConflictError):
    """Another VM has the MAC address, IP address or port :attr:`taken`."""

    taken = ""


class NetworkChangedError(VmConflictError):
    """The network was edited or deleted after the NIC had been checked against it."""


def taken_error(vm_name: str, taken: str, kind: str, holder_name: str | None) -> TakenError:
    """*holder_name* is None if the VM itself has it."""
    holder = "another of its NICs" if holder_name is None else name_for(vm_name, holder_name, "VM")
    error = TakenError(
        f"cannot give {vm_name} the {kind} {taken}",
        why=f"the {kind} is in use by {holder}",
        remedy=f"choose another {kind}",
    )
    error.taken = taken
    return error


def nics_guard(network: str) -> str:
    return f"nics/{network}"


def address_key(network: str | None, address: str) -> str:
    return f"{network}/{address}"


def port_key(port: Publish) -> str:
    return f"{port.protocol}:{port.host_port}"


def port_label(port: Publish) -> str:
    return _port_label(port_key(port), port.host_address)


def _port_label(key: str, address: str) -> str:
    protocol, _, port = key.partition(":")
    return f"{join_address(address, int(port))}/{protocol}"


def listen_addresses_overlap(one: str, other: str) -> bool:
    same_version = (":" in one) == (":" in other)
    return one == other or (same_version and (one in WILDCARDS or other in WILDCARDS))


def has_default_route(nics: Iterable[Nic], networks: Mapping[str, GuestNetwork]) -> bool:
    """Return whether one of *nics* leads outside, so that a later NIC must not."""
    for nic in nics:
        if nic.kind == "private":
            network = networks.get(nic.network or "")
            if nic.publish or (network is not None and network.nat):
                return True
        elif nic.static is None or nic.static.gateways:
            return True
    return False


class NicLedger:
    """The reservations of all NICs in the cluster."""

    def __init__(self, topology: NetworkTopology) -> None:
        self._topology = topology

    def record_of(self, vm: Vm, nic: Nic) -> NicRecord:
        """Build the record of *nic*, which is one of the VM's NICs or will be appended."""
        ids = [one.id for one in vm.nics]
        earlier = vm.nics[: ids.index(nic.id)] if nic.id in ids else vm.nics
        return NicRecord(
            vm_id=vm.id,
            vm_name=vm.name,
            network=nic.network,
            addresses=addresses_of(nic),
            publish=nic.publish if nic.kind == "private" else (),
            default_route=not has_default_route(earlier, self._topology.networks),
            node=self._topology.own_id,
            generation=vm.current_generation(),
        )

    def holder(self, key: str, address: str, except_vm: str = "") -> NicRecord | None:
        """Return the NIC that has an address or a port according to the replica."""
        claim = self._topology.claims.get(key)
        for theirs, mac in claim.holders.items() if claim else ():
            record = self._topology.nics.get(mac)
            if record is not None and is_released(record.vm_id):
                continue
            if listen_addresses_overlap(address, theirs) and _holds(record, key, theirs, except_vm):
                return record
        return None

    def notes_on_taken(self, vm: Vm) -> list[str]:
        """Name the MACs, addresses and ports of *vm* that other VMs have, according to the replica."""
        taken: list[tuple[str, NicRecord | None]] = []
        for nic in (one for one in vm.nics if one.kind != "user"):
            taken.append((f"MAC address {nic.mac}", self._topology.nics.get(nic.mac.lower())))
            taken += [
                (f"address {one}", self.holder(address_key(nic.network, one), one))
                for one in addresses_of(nic)
            ]
            taken += [
                (f"port {port_label(port)}", self.holder(port_key(port), port.host_address))
                for port in nic.publish
            ]
        return [
            f"{what} is in use by {name_for(vm.name, holder.vm_name, 'VM')}, so {vm.name} does not get it"
            for what, holder in taken
            if holder is not None and holder.vm_id != vm.id
        ]

    def check_free(self, record: NicRecord) -> None:
        """Raise TakenError if another VM has one of the addresses or ports, by the replica."""
        for key, address in sorted(_claims_of(record)):
            if rival := self.holder(key, address, record.vm_id):
                raise _claim_taken_error(record.vm_name, key, address, rival)

    def in_force(self, records: Mapping[str, NicRecord] | None = None) -> dict[str, NicRecord]:
        """Return *records*, or all by MAC, without the addresses and ports that others claim.

        `cluster restore` brings back records whose addresses have since gone to other NICs.
        """
        records = self._topology.nics if records is None else records
        return {mac: self._without_lost_claims(one) for mac, one in records.items()}

    def _without_lost_claims(self, record: NicRecord) -> NicRecord:
        lost = {one for one in _claims_of(record) if self.holder(*one) not in (None, record)}
        if not lost:
            return record
        addresses = (
            one for one in record.addresses if (address_key(record.network, one), one) not in lost
        )
        ports = (one for one in record.publish if (port_key(one), one.host_address) not in lost)
        return record.model_copy(update={"addresses": tuple(addresses), "publish": tuple(ports)})

    def is_written(self, mac: str, record: NicRecord) -> bool:
        """Return whether the replica has *record* with all its claims."""
        claims = self._topology.claims
        return self._topology.nics.get(mac) == record and all(
            key in claims and claims[key].holders.get(address) == mac
            for key, address in _claims_of(record)
        )

    async def write(
        self, mac: str, change: Change, network_revision: Revision | None = None
    ) -> None:
        """Atomically replace a NIC's record with ``change(old)``, and adjust its claims.

        *network_revision* is that of the network against which a new record was checked.
        Raises TakenError, NetworkChangedError or StateError.
        """
        collections = await self._topology.cluster.start()
        for attempt in range(MAX_ATTEMPTS):
            # What the replica lacks is most likely free, and the commit verifies that.
            guess = attempt == 0 and network_revision is not None and mac not in self._topology.nics
            old, revision = (None, None) if guess else await collections.read(NICS, mac)
            new = change(old)
            if new is old:
                return
            expected = [NICS.expect(mac, revision)]
            changes = [NICS.put(mac, new) if new else NICS.delete(mac)]
            if new is not None and new.network and network_revision is not None:
                expected.append(NETWORKS.expect(new.network, network_revision))
                changes.append(GUARDS.put(nics_guard(new.network), Guard()))
            await self._adjust_claims(mac, old, new, expected, changes, guess=guess)
            if await collections.commit(expected, changes):
                return
            if new is not None and new.network and network_revision is not None:
                _, current = await collections.read(NETWORKS, new.network)
                if current != network_revision:
                    raise NetworkChangedError(
                        f"network {new.network} has just changed", remedy="try again"
                    )
            await trio.lowlevel.checkpoint()
        raise StateUnavailableError(
            f"cannot update the reservation of NIC {mac}",
            why="too many concurrent updates from other nodes",
            remedy="try again",
        )

    async def _adjust_claims(
        self,
        mac: str,
        old: NicRecord | None,
        new: NicRecord | None,
        expected: list[Expect],
        changes: list[Put | Delete],
        *,
        guess: bool,
    ) -> None:
        collections = await self._topology.cluster.start()
        had, wanted = _claims_of(old), _claims_of(new)
        added = {key for key, _ in wanted - had}
        needed = {key for key, _ in wanted}
        for key in [*sorted(needed), *sorted({key for key, _ in had} - needed)]:
            if key not in needed and len(changes) >= MAX_CHANGES:
                return  # A claim that is left behind binds nobody.
            unknown = guess and key not in self._topology.claims
            claim, revision = (None, None) if unknown else await collections.read(CLAIMS, key)
            before = claim.holders if claim else {}
            holders = {address: one for address, one in before.items() if one != mac}
            own = [address for one, address in wanted if one == key]
            for theirs, other in list(holders.items()):
                if new is not None and any(listen_addresses_overlap(one, theirs) for one in own):
                    rival, _ = await collections.read(NICS, other)
                    if rival is not None and _holds(rival, key, theirs, new.vm_id):
                        raise _claim_taken_error(new.vm_name, key, own[0], rival)
                    del holders[theirs]
            holders |= dict.fromkeys(own, mac)
            # Even a leftover claim of this NIC is rewritten: a rival may be replacing it.
            if holders != before or key in added:
                expected.append(CLAIMS.expect(key, revision))
                changes.append(
                    CLAIMS.put(key, Claim(holders=holders)) if holders else CLAIMS.delete(key)
                )


def _claims_of(record: NicRecord | None) -> set[tuple[str, str]]:
    """Return the key and the address of each claim that a NIC needs."""
    if record is None:
        return set()
    return {(address_key(record.network, one), one) for one in record.addresses} | {
        (port_key(port), port.host_address) for port in record.publish
    }


def _holds(record: NicRecord | None, key: str, address: str, except_vm: str) -> bool:
    # A snapshot restore may hand an address from one NIC of a VM to another.
    return record is not None and record.vm_id != except_vm and (key, address) in _claims_of(record)


def _claim_taken_error(vm_name: str, key: str, address: str, rival: NicRecord) -> TakenError:
    if "/" in key:
        return taken_error(vm_name, address, "address", rival.vm_name)
    return taken_error(vm_name, _port_label(key, address), "published port", rival.vm_name)
