"""Finds the collections of all features, also of those that this node has not loaded."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Final

from novacron.cluster.collections.collection import Collection
from novacron.cluster.state.record_kinds import RecordKinds

MODULES: Final = (
    "novacron.api.logins.member_tokens",
    "novacron.api.logins.records",
    "novacron.cluster.members",
    "novacron.cluster.state.sealing.service",
    "novacron.cluster.tokens.state_tokens",
    "novacron.cluster.trust.authority_records",
    "novacron.monitoring.alerts.records",
    "novacron.orchestration.backups.holds",
    "novacron.orchestration.backups.process_copies",
    "novacron.orchestration.backups.records",
    "novacron.orchestration.checks.selftest.records",
    "novacron.orchestration.frame.records.data_network",
    "novacron.orchestration.frame.records.pairings",
    "novacron.orchestration.frame.records.primaries",
    "novacron.orchestration.frame.records.projects",
    "novacron.orchestration.host.write_fences",
    "novacron.orchestration.imports.sources.records",
    "novacron.orchestration.networks.records",
    "novacron.orchestration.nodes.name_records",
    "novacron.orchestration.nodes.vm_catalog.records",
    "novacron.orchestration.nodes.vm_history.lines",
    "novacron.orchestration.nodes.vm_history.turns",
    "novacron.orchestration.scheduler.balancing.records",
    "novacron.orchestration.scheduler.records",
    "novacron.orchestration.sites.copies.records",
    "novacron.orchestration.sites.protection.records",
    "novacron.orchestration.storage.ceph.pools",
    "novacron.orchestration.storage.images.records",
    "novacron.orchestration.storage.lvm.records",
    "novacron.orchestration.storage.shared_pools",
)
"""Every module that declares a collection; a test compares this with the sources."""


@cache
def record_kinds() -> RecordKinds:
    """Blocks, because it imports the modules."""
    members = (one for name in MODULES for one in vars(import_module(name)).values())
    return RecordKinds(one for one in members if isinstance(one, Collection))
