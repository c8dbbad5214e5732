"""Constructs and wires the services for backups."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from novacron.cluster.state.component import StateComponent
from novacron.data_directory import DataDirectory
from novacron.orchestration.backups.catalog import BackupCatalog
from novacron.orchestration.backups.creation import BackupCreation
from novacron.orchestration.backups.disks import BackupDisks
from novacron.orchestration.backups.restores import BackupRestores
from novacron.orchestration.backups.runner import ScheduleRunner
from novacron.orchestration.backups.schedules import BackupSchedules
from novacron.orchestration.backups.targets import BackupTargets
from novacron.orchestration.backups.verification import BackupVerification
from novacron.orchestration.hosts.neighbours import Neighbours
from novacron.orchestration.network_requests import CreateNetwork
from novacron.orchestration.parts import NodeServices


class BackupServices:
    def __init__(
        self,
        parts: NodeServices,
        data: DataDirectory,
        state: StateComponent | None,
        neighbours: Neighbours,
        create_network: Callable[[CreateNetwork], Awaitable[object]],
    ) -> None:
        inventory, pools, tasks = parts.inventory, parts.pools, parts.tasks
        networks, admission = parts.network_catalog, parts.admission
        catalog = BackupCatalog(state, inventory, neighbours, data.root / "vm" / "restic-cache")
        self.targets = BackupTargets(catalog, tasks)
        self.schedules = BackupSchedules(catalog, inventory, neighbours)
        self.runner = ScheduleRunner(catalog, inventory, tasks)
        self.creation = BackupCreation(
            catalog, inventory, pools, tasks, parts.temporary_snapshots, parts.fence, networks
        )
        self.restores = BackupRestores(
            catalog, inventory, pools, tasks, admission, parts.imports, networks, create_network
        )
        self.disks = BackupDisks(
            catalog, inventory, pools, tasks, parts.power, parts.restores, parts.trash_store
        )
        self.verification = BackupVerification(
            catalog, pools, tasks, admission, parts.hypervisor, parts.power, parts.provisioner
        )
