"""What the cluster remembers of VMs that are gone, in bounded space.

Their names are remembered forever, so that a repeated call never takes one for an id prefix; see
:func:`novacron.tasks.references.name_bits`. The latest ids are remembered, so that they are missing
also while a node is down. Without such a record an id is only in doubt.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.nodes.name_records import (
    DELETED_IDS,
    USED_NAMES,
    DeletedIds,
    UsedNames,
)
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.parsing.project_names import project_of
from novacron.tasks.references import as_name, may_be_prefix, name_bits
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.host.inventory import Inventory
    from novacron.vm.spec import Vm

MAX_SEEN_DELETIONS: Final = 10_000
IDS_PER_RECORD: Final = 40  # in each of 256 records


def was_vm_name(inventory: Inventory, cluster: ClusterRecords, name: str) -> bool:
    """Return whether a VM has or had *name*, which looks like an id prefix. It may err towards True."""
    shard, bits = name_bits(name)
    known = inventory.past_names.get(shard, 0) | _bits_of(cluster.view(USED_NAMES).get(shard))
    return known & bits == bits


def past_names_among(
    inventory: Inventory, cluster: ClusterRecords, references: Iterable[str]
) -> set[str]:
    """Return those of *references* that must not pass for prefixes of ids, as names."""
    return {as_name(one) for one in references if was_vm_name(inventory, cluster, one)}


def _bits_of(record: UsedNames | None) -> int:
    return int(record.bits, 16) if record else 0


def _shard_of(id: str) -> str:
    return id[:2]


class PastVms:
    """Follows the catalog. As a container, it has the ids of the VMs that are known to be gone."""

    def __init__(self, inventory: Inventory, cluster: ClusterRecords, own_node: str) -> None:
        self._inventory = inventory
        self._cluster = cluster
        self._own_node = own_node
        self.listed: dict[VmId, tuple[str, str]] = {}
        """The name and node of the catalog's VMs, since a record that is deleted takes them along."""
        self._seen: OrderedDict[str, str] = OrderedDict()
        """The projects of the latest VMs that this node has seen leave the catalog. Their nodes may
        be lost, or have release 290191266, and then record nothing."""
        self._unrecorded: dict[str, dict[str, str]] = defaultdict(dict)
        """Those of them that were this node's, by shard, until the cluster state has them."""
        self._names: dict[str, int] = defaultdict(int)
        """The bits of the names that this node is to publish, by shard."""
        self.controller = Controller(
            "remember the names and ids of deleted VMs",
            self._publish_all,
            keys=self._read_catalog,
            watches=[cluster.watch(VMS, self._track), cluster.watch(DELETED_IDS, self._confirm)],
            after=cluster.wait_started,
        )
        inventory.observers.append(self._note_name)
        inventory.on_past_name = lambda name: self._publish_names([name])

    def project_of(self, id: str) -> str | None:
        """Return the project of the VM *id* if it is known to be gone."""
        if id in self._cluster.view(VMS):
            return None
        record = self._cluster.view(DELETED_IDS).get(_shard_of(id))
        return self._seen.get(id) or (record.projects.get(id) if record else None)

    def __contains__(self, id: object) -> bool:
        return isinstance(id, str) and self.project_of(id) is not None

    def _read_catalog(self) -> list[str]:
        self.listed = {id: (one.name, one.node) for id, one in self._cluster.view(VMS).items()}
        for id in self.listed.keys() & self._seen.keys():
            del self._seen[id]
        return [WHOLE] if self._cluster.is_synchronized else []

    async def _publish_all(self, key: str) -> None:
        """Also after a reset of the cluster state, and for a node that has joined with a past."""
        for shard, bits in self._inventory.past_names.items():
            self._publish_bits(shard, bits)
        self._publish_names(vm.name for vm in self._inventory.vms.values())
        for id in self._inventory.vms:
            self._withdraw_id(id)

    def _note_name(self, before: Vm | None, after: Vm | None) -> None:
        """While the VM has the name, so that the other nodes know it by the time it is deleted."""
        if after is not None and (before is None or before.name != after.name):
            self._publish_names([after.name])

    def _publish_names(self, names: Iterable[str]) -> None:
        for name in filter(may_be_prefix, names):
            self._publish_bits(*name_bits(name))

    def _publish_bits(self, shard: str, bits: int) -> None:
        def merge(old: UsedNames | None) -> UsedNames:
            return UsedNames(bits=f"{_bits_of(old) | self._names[shard]:x}")

        self._names[shard] |= bits
        if self._names[shard] & ~_bits_of(self._cluster.view(USED_NAMES).get(shard)):
            self._cluster.publish(USED_NAMES, shard, merge)

    def _track(self, id: VmId) -> tuple[()]:
        record, (name, node) = self._cluster.view(VMS).get(id), self.listed.pop(id, ("", ""))
        if record is None or record.name != name:
            self._publish_names([name])  # Its node has done so, unless that has an older release.
        if record is not None:
            self.listed[id] = record.name, record.node
            self._seen.pop(id, None)
            if record.node == self._own_node:
                self._withdraw_id(id)
        # A state that was reset lacks the VMs of the nodes that are down.
        elif name and (state := self._cluster.started) is not None and not state.is_reloading:
            self._seen[id] = project_of(name)
            if len(self._seen) > MAX_SEEN_DELETIONS:
                self._seen.popitem(last=False)
            if node == self._own_node:
                self._unrecorded[_shard_of(id)][id] = project_of(name)
                self._publish_ids(_shard_of(id))
        return ()

    def _withdraw_id(self, id: VmId) -> None:
        """A VM that returns from another site has its id again."""
        record = self._cluster.view(DELETED_IDS).get(shard := _shard_of(id))
        if self._unrecorded[shard].pop(id, None) or (record and id in record.projects):
            self._publish_ids(shard)

    def _publish_ids(self, shard: str) -> None:
        self._cluster.publish(DELETED_IDS, shard, partial(self._with_own_deletions, shard))

    def _with_own_deletions(self, shard: str, old: DeletedIds | None) -> DeletedIds | None:
        known = {**(old.projects if old else {}), **self._unrecorded[shard]}
        gone = [(id, project) for id, project in known.items() if id not in self._inventory.vms]
        return DeletedIds(projects=dict(gone[-IDS_PER_RECORD:])) if gone else None

    def _confirm(self, shard: str) -> tuple[()]:
        record = self._cluster.view(DELETED_IDS).get(shard)
        if record and (waiting := self._unrecorded[shard]):
            latest = [*waiting][-IDS_PER_RECORD:]
            self._unrecorded[shard] = {
                id: waiting[id] for id in latest if id not in record.projects
            }
        return ()
