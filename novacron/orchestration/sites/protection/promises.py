"""What protections promise a VM, by the rules of ``site status --check``.

A project's members read this too, so the causes, which name the other site's nodes and pools, are
left to that command. So is the forecast for the link, which needs the copies of all VMs.
"""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import PAIRINGS, Pairing
from novacron.orchestration.host.promises import PlacedVm, Promise, Scene
from novacron.orchestration.sites.copies import rules
from novacron.orchestration.sites.copies.records import copy_key
from novacron.orchestration.sites.pairing.site_peers import Sites
from novacron.orchestration.sites.protection.records import PROTECTIONS, Protection, protections_of
from novacron.orchestration.sites.protection.sender import Sender
from novacron.orchestration.sites.protection.status import SiteReport, fails_check, not_begun
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.parsing.text import format_span

_REMEDY: Final = "an administrator sees why with `novacron site status`"
_FAULTS: Final = {"late": "its copy is late", "failing": "its copy is failing"}
_NO_GRANT: Final = "that site has not granted its project, so its copy cannot be promoted"


class CopyPromises:
    def __init__(
        self, cluster: ClusterRecords, sites: Sites, report: SiteReport, sender: Sender
    ) -> None:
        self._cluster, self._sites, self._report, self._sender = cluster, sites, report, sender

    async def of(self, scene: Scene, placed: PlacedVm) -> list[Promise]:
        vm = placed.spec
        applying = protections_of(scene.view(PROTECTIONS).values(), vm.id, vm.name, vm.tags)
        return [
            self._promise(scene, placed, pairing, applying[pairing.id])
            for _, pairing in sorted(scene.view(PAIRINGS).items())
            if pairing.id in applying
        ]

    def _promise(
        self, scene: Scene, placed: PlacedVm, pairing: Pairing, protection: Protection
    ) -> Promise:
        every, keep = protection.policy.every_seconds, protection.policy.keep_seconds
        promise = Promise(
            "site_copy",
            f"its copies at site {pairing.name}",
            pairing.name,
            terms=f"every {format_span(every)} with a history of {format_span(keep)}",
        )
        if pairing.state != "paired":
            remedy = "an administrator pairs the sites again with `novacron site add --again`"
            why = f"the pairing is {pairing.state}"
            return promise._replace(why=why, remedy=remedy, is_suspended=True)
        present, project = scene.present(placed.spec.id), project_of(placed.spec.name)
        facts, why, lacks_grant = self._check(present, pairing) if present else ("", "", False)
        if present is None or project_of(present.spec.name) != project:
            granted = self._sites.peers(pairing.id).status().granted
            lacks_grant = granted is not None and rules.excludes_project(granted, project)
        why = why or (_NO_GRANT if lacks_grant else "")
        return promise._replace(facts=facts, why=why, remedy=why and _REMEDY)

    def _check(self, present: PlacedVm, pairing: Pairing) -> tuple[str, str, bool]:
        """Return the facts of the copy as it is, its fault, and whether it lacks a grant."""
        vm, protections = present.spec, self._cluster.view(PROTECTIONS).values()
        protection = protections_of(protections, vm.id, vm.name, vm.tags).get(pairing.id)
        if protection is None:
            return "", "", False
        known = self._sender.progress_of(copy_key(pairing.id, vm.id))
        known = known or not_begun(protection, vm.id, vm.name)
        node = Node(present.node, present.node_name)
        state, _, lacks_grant, age = self._report.judge(protection, known, node, clock.wall(), None)
        facts = "no round is complete yet" if age is None else f"{format_span(age)} old"
        return facts, _FAULTS[state] if fails_check(state, lacks_grant=False) else "", lacks_grant
