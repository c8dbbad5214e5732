"""Keeps VM names unique across the cluster, using the ``vm-names`` collection.

A commit reserves a name. Each node reconciles its entries with its inventory in the background, so
an entry may be stale, and the nodes are queried before it causes a refusal. An entry alone counts
only for an unreachable node, and only while the catalog has the VM. Without a quorum, the queries
are the only check.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Literal

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.names import VmNameGuard
from novacron.orchestration.nodes import vm_lookup
from novacron.orchestration.nodes.name_records import VM_NAMES, Holder, VmName
from novacron.orchestration.nodes.neighbours import Neighbour, Neighbours
from novacron.orchestration.nodes.past_vms import PastVms
from novacron.orchestration.nodes.vm_absence import VmAbsence
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.nodes.vm_lookup import ambiguous_name
from novacron.parsing.project_names import short_name
from novacron.record import Record
from novacron.tasks import conditions
from novacron.tasks.references import as_name
from novacron.units import VmId
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.orchestration")

RESERVE_SECONDS: Final = 3.0
"""Timeout for a commit, and for a race with another node. An election takes 1 to 3 s."""
RETRY_SECONDS: Final = 0.05
COMMIT_ATTEMPTS: Final = 4


class _Claim(Record):
    """A claim to a name by a VM on another node."""

    vm_id: VmId
    node: Node
    state: Literal["exists", "reserving", "silent", "missing"]
    """silent: the node is unreachable. missing: the node lost the record; the VM is recoverable."""


class VmNameRegistry:
    """Implements :class:`novacron.orchestration.host.hooks.ClusterVmNames`."""

    def __init__(
        self,
        inventory: Inventory,
        names: VmNameGuard,
        neighbours: Neighbours,
        peers: Peers,
        cluster: ClusterRecords,
    ) -> None:
        self._peers = peers
        self._inventory = inventory
        self._names = names
        self._neighbours = neighbours
        self._own = Holder(node=neighbours.own.id, node_name=neighbours.own.name)
        self._cluster = cluster
        self._arrived: dict[str, set[str]] = {}
        """By key, the VMs whose entries this node takes over, once only: after a fail-over two
        nodes may have the same VM on record, and would overwrite each other forever."""
        self._released: set[tuple[str, str]] = set()
        """Node and VM ids of names released here that the node's last report still shows."""
        self._missing: set[VmId] = set()
        """Ids of the VMs that are in the catalog, but not on their node."""
        self.past = PastVms(inventory, cluster, neighbours.own.id)
        self.controller = Controller(
            "publish VM names to the cluster",
            self._publish_entry,
            keys=self._all_names,
            watches=[
                cluster.watch(VM_NAMES, self._key_if_own),
                cluster.watch(VMS, self._track_missing_vm),
            ],
            after=cluster.wait_started,
        )
        inventory.observers.append(self._reconcile_on_name_change)

    async def check(self, name: str, vm_id: VmId) -> None:
        """Raise VmConflictError if a VM on another node has this name."""
        for claim in (
            await self._query_claims(name, self._cached_entry(name))
            if self._possible_holders(name)
            else ()
        ):
            if claim.state != "reserving":
                conditions.check_absent("VM", exists=True)
                raise _name_taken_error(name, claim)

    async def reserve(self, name: str, vm_id: VmId) -> None:
        """Reserve a VM name cluster-wide. Raises VmConflictError if it is taken."""
        if self._has_quorum():
            try:
                if await self._commit_name(name, vm_id):
                    return
            except VmConflictError:
                raise
            except NovaCronError as exc:
                log.warning("checking the VM name without a quorum: %s", exc, extra={"vm": name})
        await self._negotiate_name(name, vm_id)

    async def _commit_name(self, name: str, vm_id: VmId) -> bool:
        """Reserve a VM name in the cluster state. Return False if the record keeps changing."""
        collections, key = await self._cluster.start(), name.lower()
        own = VM_NAMES.put(key, VmName(vms={vm_id: self._own}))
        record, revision = None, None
        for _ in range(COMMIT_ATTEMPTS):
            if record is not None or self._possible_holders(name):
                for claim in await self._query_claims(name, record):
                    # A rival that has not committed yet must also win this race.
                    if claim.state != "reserving" or (record and claim.vm_id in record.vms):
                        conditions.check_absent("VM", exists=True)
                        raise _name_taken_error(name, claim)
            expected = [VM_NAMES.expect(key, revision)]
            if await collections.commit(expected, [own], within=RESERVE_SECONDS):
                return True
            record, revision = await collections.read(VM_NAMES, key, within=RESERVE_SECONDS)
        return False

    async def _negotiate_name(self, name: str, vm_id: VmId) -> None:
        """Reserve a VM name by querying the peers; in a race the higher VM id yields to the lower."""
        deadline = trio.current_time() + RESERVE_SECONDS
        while claims := await self._query_claims(name, self._cached_entry(name)):
            for claim in claims:
                late = trio.current_time() >= deadline
                if claim.state != "reserving" or claim.vm_id < vm_id or late:
                    conditions.check_absent("VM", exists=True)
                    raise _name_taken_error(name, claim)
            await trio.sleep(RETRY_SECONDS)

    async def release(self, name: str) -> responses.ReleasedName:
        """Release the name of a VM on an unreachable node; the VM is a duplicate if it returns.

        Raises VmNotFoundError if no VM has the name, VmConflictError if its node is reachable.
        """
        claims = await self._query_claims(name, self._cached_entry(name))
        silent = {claim.vm_id: claim.node for claim in claims if claim.state == "silent"}
        if not silent and claims and claims[0].state == "missing":
            raise _name_taken_error(name, claims[0])
        if not silent and (claims or self._inventory.vms_named(name)):
            node = claims[0].node if claims else self._neighbours.own
            raise VmConflictError(
                f"cannot release the name {name}",
                why=f"a VM on {node.name} has the name, and that node is up",
                remedy=f"rename or delete the VM: novacron vm rename {name} NEW",
            )
        if not silent:
            raise VmNotFoundError(
                f"cannot release the name {name}", why="no VM has this name", missing="vm"
            )

        def without_unreachable_holders(old: VmName | None) -> VmName | None:
            """Return a VM name's record without the claims of VMs on unreachable nodes."""
            holders = {} if old is None else old.vms
            return _name_record_with_holders(
                old,
                {
                    id: one
                    for id, one in holders.items()
                    if id not in silent or one.node != silent[id].id
                },
            )

        self._released |= {(node.id, id) for id, node in silent.items()}
        if (collections := self._cluster.started) is not None:
            key = name.lower()
            try:
                await collections.update(
                    VM_NAMES, key, without_unreachable_holders, within=RESERVE_SECONDS
                )
            except NovaCronError:
                collections.publish(VM_NAMES, key, without_unreachable_holders)
        return {"name": name, "vms": [{"id": id, "node": one.name} for id, one in silent.items()]}

    async def check_unambiguous(self, name: str) -> None:
        """Raise VmInvalidError if several VMs have the name and not all are on this node."""
        vms = [(vm.id, name, self._own.node_name) for vm in self._inventory.vms_named(name)]
        suspects = self._possible_holders(name)
        if suspects and len(vms) + len(suspects) > 1:
            claims = await self._query_claims(name, self._cached_entry(name))
            vms += [(one.vm_id, name, one.node.name) for one in claims if one.state != "reserving"]
            if len(vms) > 1:
                raise ambiguous_name(name, vms)

    async def find_owner(self, reference: str) -> Neighbour | None:
        """Like :func:`vm_lookup.find_owner`, but a VM is missing only if no node can have it."""
        return await vm_lookup.find_owner(
            self._neighbours,
            reference,
            self.still_has_name,
            partial(self.check_absent, reference),
            self.past,
        )

    async def check_absent(self, reference: str, silent: Sequence[Neighbour]) -> None:
        """Raise VmUnresponsiveError if one of the *silent* nodes may have the VM *reference*."""
        await VmAbsence(self._cluster, VM_NAMES, self.past, silent).check(reference)

    async def is_reported(self, vm_id: str) -> bool:
        def is_listed() -> bool:
            responding = (one for one in self._neighbours.cached() if one.state == "answers")
            return any(vm_id in one.vms.ids() for one in responding)

        if is_listed():  # That node may have deleted it since its last report.
            await self._neighbours.query_all(vms_only=True)
        return is_listed()

    def recorded_holder(self, reference: str) -> str:
        """Return the id of the only node that has a VM by this name or full id, if that is known.

        The records may be behind, so the node must confirm it.
        """
        # Otherwise another node may have a VM of the same name that has no entry.
        if not self._has_quorum() or not all(
            one.host.reserves_names for one in self._neighbours.cached() if one.host
        ):
            return ""
        if (record := self._cached_entry(as_name(reference))) is not None:
            return next(iter(record.vms.values())).node if len(record.vms) == 1 else ""
        listed = self._cluster.view(VMS).get(VmId(short_name(reference)))
        return "" if listed is None else listed.node

    def still_has_name(self, silent: Neighbour, vm_id: VmId, name: str) -> bool:
        """Return whether a VM in an unreachable node's last report still holds its name.

        The VM may since have failed over and been deleted, or its name been released.
        """
        if self._has_quorum() and silent.host is not None and silent.host.reserves_names:
            record = self._cached_entry(name)
            holder = record.vms.get(vm_id) if record else None
            return holder is not None and self._holds_name(vm_id, holder)
        return (silent.node.id, vm_id) not in self._released

    def _holds_name(self, vm_id: VmId, holder: Holder) -> bool:
        """Return whether an entry keeps its name without confirmation from its node.

        A VM missing from the catalog no longer exists, unless its node is just slow to publish it.
        """
        if holder.node == self._own.node or (holder.node, vm_id) in self._released:
            return False
        return vm_id in self._cluster.view(VMS) or holder.node in self._peers.round_trips()

    def _possible_holders(self, name: str) -> set[str]:
        """Return the ids of remote VMs that may have the name, from cached entries and reports."""
        record = self._cached_entry(name)
        found = (
            {id for id, one in record.vms.items() if self._holds_name(id, one)} if record else set()
        )
        found.update(self._claims_of_recoverable_vms(name))
        for one in self._neighbours.cached():
            for vm in one.vms.vms_named(name):
                if one.state == "answers" or self.still_has_name(one, vm["id"], name):
                    found.add(vm["id"])
        return {id for id in found if id not in self._inventory.vms}

    def _claims_of_recoverable_vms(self, name: str) -> dict[VmId, _Claim]:
        """Return the claims to *name* by VMs that the catalog lists but their node has lost."""
        records = self._cluster.view(VMS)
        return {
            id: _Claim(id, Node(record.node, record.node_name), "missing")
            for id in self._missing
            if (record := records.get(id)) and record.name.lower() == name.lower()
        }

    async def _query_claims(self, name: str, record: VmName | None) -> list[_Claim]:
        """Query all nodes for claims to a name, since an entry's VM may have moved."""
        # An entry of a silent node counts only while the catalog has its VM.
        await self._cluster.refresh()
        search = await vm_lookup.search_vms(self._neighbours, name)
        self._released = {pair for pair in self._released if pair[0] not in search.answered}
        claims = self._claims_of_recoverable_vms(name)
        for id, holder in record.vms.items() if record else ():
            if holder.node not in search.answered and self._holds_name(id, holder):
                node = Node(holder.node, holder.node_name or holder.node[:8])
                claims[id] = _Claim(id, node, "silent")
        for id, node in search.reserving.items():
            claims[id] = _Claim(id, node, "reserving")
        for id, (one, found_name) in search.found.items():
            if found_name.lower() != name.lower():
                continue
            if one.state == "answers":
                claims[id] = _Claim(id, one.node, "exists")
            elif self.still_has_name(one, id, name):
                claims.setdefault(id, _Claim(id, one.node, "silent"))
        return [claim for id, claim in claims.items() if id not in self._inventory.vms]

    def _cached_entry(self, name: str) -> VmName | None:
        """Return the cached cluster record of which VMs hold a name, if any."""
        return self._cluster.view(VM_NAMES).get(name.lower())

    def _has_quorum(self) -> bool:
        service = self._cluster.service
        return (
            service is not None
            and service.in_cluster.is_set()
            and service.collections.synchronized.is_set()
            and not service.mode.gossip_reason
        )

    def reconcile(self, name: str) -> None:
        """Have the cluster's entry for *name* match this node's VMs and reservations."""
        self.controller.enqueue(name.lower())

    async def _publish_entry(self, key: str) -> None:
        known = self._cached_entry(key)
        if self._desired_entry(key, known) == known:
            self._arrived.pop(key, None)
        else:
            self._cluster.publish(VM_NAMES, key, partial(self._desired_entry, key))

    def _desired_entry(self, key: str, old: VmName | None) -> VmName | None:
        """Return the name record *old* with this node's entries brought up to date."""
        reserved, arrived = self._names.reserved_for(key), self._arrived.get(key, ())
        vms = {
            id: holder
            for id, holder in (old.vms.items() if old else ())
            if id == reserved or (holder.node != self._own.node and id not in arrived)
        }
        for vm in filter(_is_here, self._inventory.vms_named(key)):
            vms.setdefault(vm.id, self._own)
        return _name_record_with_holders(old, vms)

    def _all_names(self) -> list[str]:
        """Return every name to reconcile, and take over the entries of this node's VMs."""
        self._missing = {id for id, record in self._cluster.view(VMS).items() if record.missing}
        if not self._cluster.is_synchronized:
            return []
        for vm in filter(_is_here, self._inventory.vms.values()):
            self._arrived.setdefault(vm.name.lower(), set()).add(vm.id)
        return [*self._arrived, *self._cluster.view(VM_NAMES)]

    def _key_if_own(self, key: str) -> list[str]:
        """Return the key of a changed entry, unless it has nothing to do with this node."""
        known = self._cached_entry(key)
        return [key] if key in self._arrived or self._desired_entry(key, known) != known else []

    def _track_missing_vm(self, vm_id: VmId) -> tuple[()]:
        """Update the set of VMs that the catalog lists but their node has no record of."""
        record = self._cluster.view(VMS).get(vm_id)
        if record is not None and record.missing:
            self._missing.add(vm_id)
        else:
            self._missing.discard(vm_id)
        return ()

    def _reconcile_on_name_change(self, before: Vm | None, after: Vm | None) -> None:
        old, new = (vm.name.lower() if vm and _is_here(vm) else None for vm in (before, after))
        if old == new or not self.controller.is_active:
            return
        if old is not None:
            self.reconcile(old)
        if new is not None and after is not None:
            self._arrived.setdefault(new, set()).add(after.id)
            self.reconcile(new)


def _is_here(vm: Vm) -> bool:
    """Return whether a VM's name belongs to this node: a migration's source keeps it."""
    return not vm.is_arriving


def _name_record_with_holders(old: VmName | None, vms: dict[VmId, Holder]) -> VmName | None:
    """Return a VM name's record with the given VMs holding the name; None if none do."""
    if not vms:
        return None
    return VmName(vms=vms) if old is None else old.model_copy(update={"vms": vms})


def _name_taken_error(name: str, claim: _Claim) -> VmConflictError:
    what, node = f"VM {name} already exists", claim.node.name
    if claim.state == "missing":
        return VmConflictError(
            what,
            why=f"{node} has lost the VM's record, but the VM can be recovered",
            remedy=f"choose another name, or free this one: novacron vm recover {name} --forget",
        )
    if claim.state != "silent":
        return VmConflictError(what, why=f"the VM is on {node}", remedy="choose another name")
    return VmConflictError(
        what,
        why=f"the VM is on {node}, which is unreachable",
        remedy=f"choose another name, see `novacron vm show {name}` for how to recover the VM, or release the name: novacron vm release-name {name}",
    )
