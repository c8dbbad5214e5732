"""The composition root: a node's components and the values injected into them."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from novacron.boot.node_view import EngineView
from novacron.boot.options import EngineOptions, HealthOptions, StopBudget
from novacron.boot.registry import ComponentDefinition, construct
from novacron.component import Component, Criticality, NodeView, Phase, Progress, UndoLog
from novacron.config import LoadedConfiguration
from novacron.config.component import Configuration
from novacron.config.schema import Settings
from novacron.data_directory import DataDirectory
from novacron.node.ready.discovery import Discovery
from novacron.node.ready.jobs import BackgroundJobs
from novacron.node.ready.metrics import StartupMetrics
from novacron.node.ready.signal import ReadyFile, ReadySignal
from novacron.node.ready.system_health import SystemHealth
from novacron.pacing.retry import RetryPolicy
from novacron.pacing.timeouts import FACTOR


def component_classes() -> list[type[Component]]:
    """Return every component class of a node, in tie-breaking order."""
    from novacron.api import Api
    from novacron.cache import Cache
    from novacron.cluster.anchoring.checkpointer import AuditCheckpointer
    from novacron.cluster.state.component import StateComponent
    from novacron.cluster.trust.component import ClusterTrust
    from novacron.database import Database
    from novacron.dwcp import Dwcp
    from novacron.environment import Environment, Identity, Resources
    from novacron.log import Logger
    from novacron.ml.component import Ml
    from novacron.monitoring import Monitoring
    from novacron.network import Network
    from novacron.orchestration.availability.drains.component import Drains
    from novacron.orchestration.availability.failover.component import VmFailover
    from novacron.orchestration.availability.replication.component import VmReplication
    from novacron.orchestration.backups.component import Backups
    from novacron.orchestration.checks.doctor.component import HostDoctor
    from novacron.orchestration.checks.selftest.component import SelfTest
    from novacron.orchestration.component import Orchestration
    from novacron.orchestration.fence.component import Fencing
    from novacron.orchestration.frame.peer_access import PeerAccess
    from novacron.orchestration.imports.sources.component import Sources
    from novacron.orchestration.migration.component import Migration
    from novacron.orchestration.networks.component import GuestNetworks
    from novacron.orchestration.nodes.component import Nodes
    from novacron.orchestration.nodes.shutdown.component import ClusterShutdown
    from novacron.orchestration.projects.component import Projects
    from novacron.orchestration.promises.component import Promises
    from novacron.orchestration.saved_files.component import SavedFiles
    from novacron.orchestration.scheduler.component import Scheduling
    from novacron.orchestration.sites.copies.component import SiteCopies
    from novacron.orchestration.sites.migration.component import SiteMigration
    from novacron.orchestration.sites.pairing.component import SitePairing
    from novacron.orchestration.sites.protection.component import SiteProtection
    from novacron.orchestration.sites.recovery.component import SiteRecovery
    from novacron.orchestration.storage.ceph.component import Ceph
    from novacron.orchestration.storage.component import Storage
    from novacron.orchestration.storage.images.component import VmImages
    from novacron.orchestration.storage.lvm.component import Lvm
    from novacron.orchestration.vms.component import Vms
    from novacron.orchestration.vms.metrics.component import VmMetrics
    from novacron.security import Security

    return [
        Configuration,
        Logger,
        Environment,
        Identity,
        Resources,
        Security,
        Database,
        Cache,
        Network,
        ClusterTrust,
        AuditCheckpointer,
        StateComponent,
        Dwcp,
        Ml,
        PeerAccess,
        Orchestration,
        Vms,
        Fencing,
        Nodes,
        Promises,
        VmMetrics,
        GuestNetworks,
        Storage,
        VmImages,
        Scheduling,
        Migration,
        Drains,
        ClusterShutdown,
        VmReplication,
        VmFailover,
        Backups,
        Sources,
        SiteCopies,
        SiteProtection,
        SiteRecovery,
        SiteMigration,
        SavedFiles,
        Ceph,
        Lvm,
        Projects,
        SitePairing,
        HostDoctor,
        SelfTest,
        Api,
        Monitoring,
        SystemHealth,
        StartupMetrics,
        Discovery,
        BackgroundJobs,
        ReadySignal,
    ]


def boot_engine_options(settings: Settings) -> EngineOptions:
    """Build the options for starting and stopping the node's components from *settings*."""
    boot = settings.boot
    return EngineOptions(
        schedule=boot.schedule,
        max_concurrency=boot.max_concurrency,
        retry=RetryPolicy(**dict(boot.retry)),
        deadlines={phase: boot.deadlines.hang_timeout(phase) for phase in Phase},
        total=boot.deadlines.hang_timeout("total"),
        stop=StopBudget(
            drain=boot.stop.drain,  # Not stretched: a stop waits it out for work that goes on.
            cleanup=boot.stop.hang_timeout("cleanup"),
            force=boot.stop.hang_timeout("force"),
        ),
        health=HealthOptions(**dict(boot.health)),
        start_timeouts=dict(boot.start_timeout),
        timeout_factor=FACTOR,
    )


def resolve(
    loaded: LoadedConfiguration, data: DataDirectory, values: dict[Any, object] | None = None
) -> list[ComponentDefinition]:
    """Construct every component, startable only with the engine's *values*. Raises GraphError."""
    settings = loaded.settings
    inert = EngineView("", os.getpid(), 0.0)
    provided = {type(one): one for one in (loaded, data, settings, *dict(settings).values())}
    provided |= {NodeView: inert, Progress: inert, UndoLog: None, ReadyFile: ReadyFile(None)}
    classes = component_classes()
    return construct(classes, provided | (values or {}), _criticalities(classes, settings))


def _criticalities(classes: list[type[Component]], settings: Settings) -> dict[str, str]:
    """Return the overrides. That of ``orchestration`` stands for all critical parts of the VM layer."""
    given: dict[str, str] = dict(settings.boot.criticality)
    if "orchestration" in given:
        for one in classes:
            if one.criticality is Criticality.CRITICAL and one.__module__.startswith(
                "novacron.orchestration."
            ):
                given.setdefault(one.name, given["orchestration"])
    return given


def check_component_names(loaded: LoadedConfiguration) -> None:
    """Raise ConfigInvalidError for a key naming an unknown component, which loading cannot know."""
    boot = loaded.settings.boot
    named: dict[str, Mapping[str, object]] = {
        "criticality": boot.criticality,
        "start_timeout": boot.start_timeout,
    }
    if not any(named.values()):
        return
    from novacron.config.errors import ConfigInvalidError, ConfigProblem, closest_match

    known = sorted(component.name for component in component_classes())
    problems = []
    for field, names in named.items():
        for name in names:
            if name not in known:
                key = f"boot.{field}.{name}"
                guess = closest_match(name, known)
                problems.append(
                    ConfigProblem(
                        key,
                        loaded.source(key),
                        "unknown component",
                        "one of " + ", ".join(known),
                        f"boot.{field}.{guess}" if guess else "",
                    )
                )
    if problems:
        raise ConfigInvalidError(problems)
