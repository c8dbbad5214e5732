"""Finds what is left in a project. Only its node knows a trash entry, so all nodes are asked."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.projects.ledger import Ledger
from novacron.orchestration.vms.replica_index import ReplicaIndex
from novacron.orchestration.vms.trash.store import TrashStore
from novacron.parsing.project_names import project_of
from novacron.vm.errors import VmUnavailableError

QUERY_SECONDS: Final = 10.0


class ContentsQuery(PeerMessage):
    project: str


class Contents(PeerMessage):
    names: dict[str, list[str]]
    """By kind, in the words of a message."""


CONTENTS: Final = PeerCall("project.contents", ContentsQuery, Contents)


class ProjectContents:
    def __init__(
        self,
        inventory: Inventory,
        context: NodeContext,
        trash: TrashStore,
        replicas: ReplicaIndex,
        ledger: Ledger,
    ) -> None:
        self._inventory = inventory
        self._own = context.own
        self._peers = context.peers
        self._cluster = context.cluster
        self._hooks = context.hooks
        self._trash = trash
        self._replicas = replicas
        self._ledger = ledger
        CONTENTS.serve(context.peers, self._on_this_node)

    async def find(self, project: str, what: str) -> dict[str, set[str]]:
        """Return the names in *project* by kind. Raises VmUnavailableError if a node is silent."""
        query = ContentsQuery(project=project)
        answers = [await self._on_this_node(self._own.id, query)]
        nodes = {node.id: node.name for node in self._peers.all_nodes()}
        responses, failures = await CONTENTS.call_each(
            self._peers, nodes, query, timeout_seconds=QUERY_SECONDS
        )
        answers += responses.values()
        # A release without projects can hold nothing of one.
        silent = [
            nodes[id]
            for id, error in failures.items()
            if not isinstance(error, UnknownRequestError)
        ]
        # After the nodes have answered: what they were adding until then is in these records.
        networks = await (await self._cluster.start()).read_all(NETWORKS)
        await self._cluster.refresh()
        vms = [one.name for one in self._cluster.view(VMS).values()]
        schedules = [*self._hooks.schedule_names()]
        recorded = {"VMs": vms, "networks": [*networks], "backup schedules": schedules}
        answers.append(_contents_of(project, recorded))
        found = dict(self._hooks.site_uses_of(project))
        for answer in answers:
            for kind, names in answer.names.items():
                found.setdefault(kind, set()).update(names)
        if silent and not found:
            raise VmUnavailableError(
                what,
                why=f"{', '.join(sorted(silent))} did not answer, and may have VMs, images or trash of it",
                remedy="try again when all nodes are up, or remove a lost one: novacron node remove NODE",
            )
        return found

    async def _on_this_node(self, caller: str, query: ContentsQuery) -> Contents:
        folders = self._trash.folders.values()
        names = {
            "VMs": [vm.name for vm in self._inventory.vms.values()],
            "images": [image.name for image in self._inventory.images.values()],
            "trash of": [one.vm.name for one in folders if one.vm is not None],
            "replicas of": [one.machine.name for one in self._replicas.rounds()],
            "unreadable records of": [one.name for one in self._inventory.unreadable],
            "operations under way on": self._ledger.prepare_deletion(query.project),
        }
        return _contents_of(query.project, names)


def _contents_of(project: str, names: dict[str, list[str]]) -> Contents:
    own = {kind: [one for one in names[kind] if project_of(one) == project] for kind in names}
    return Contents(names={kind: found for kind, found in own.items() if found})
