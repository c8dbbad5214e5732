"""Constructs the services for backups."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from novacron.orchestration.backups.attachments import BackupAttachments
from novacron.orchestration.backups.cluster_restores import ClusterRestores
from novacron.orchestration.backups.creation import BackupCreation
from novacron.orchestration.backups.disks import BackupDisks
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.live_copies import RestoreCopies
from novacron.orchestration.backups.live_restores import LiveRestores
from novacron.orchestration.backups.locks import TargetLocks, restic_node
from novacron.orchestration.backups.probes import TargetProbes
from novacron.orchestration.backups.process_copies import ClusterCopies
from novacron.orchestration.backups.promises import BackupPromises
from novacron.orchestration.backups.removed_targets import RemovedTargets
from novacron.orchestration.backups.restore_nodes import RestoreNodes
from novacron.orchestration.backups.restores import BackupRestores
from novacron.orchestration.backups.runner import ScheduleRunner
from novacron.orchestration.backups.schedule_follower import ScheduleFollower
from novacron.orchestration.backups.schedules import BackupSchedules
from novacron.orchestration.backups.status import BackupOverview
from novacron.orchestration.backups.target_checks import TargetChecks
from novacron.orchestration.backups.target_secrets import TargetSecrets
from novacron.orchestration.backups.targets import BackupTargets
from novacron.orchestration.backups.verification import BackupVerification
from novacron.orchestration.backups.verification_log import VerificationLog
from novacron.orchestration.backups.verification_runner import VerificationRunner
from novacron.orchestration.feature import FeatureServices
from novacron.orchestration.frame.controller import BackgroundWork
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.networks.wiring import NetworkServices
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.storage.images.wiring import ImageServices
from novacron.orchestration.storage.wiring import StorageServices
from novacron.vm.storage.backup_chains import ATTACHMENTS_DIRECTORY


class BackupServices(FeatureServices):
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nodes: NodeServices,
        storage: StorageServices,
        images: ImageServices,
        networks: NetworkServices,
        *,
        cluster_id: Callable[[], str],
    ) -> None:
        cache = context.data.root / "vm" / "restic-cache"
        copies = ClusterCopies(context)
        node = restic_node(context, copies)
        library = BackupLibrary(
            context.cluster, host.inventory, nodes.neighbours, cache, node, cluster_id=cluster_id
        )
        self.library = library
        self.locks = TargetLocks(library, copies, context.peers, host.tasks)
        self.probes = TargetProbes(library, context)
        self.targets = BackupTargets(library, host.tasks)
        self.target_checks = TargetChecks(library)
        self.target_secrets = TargetSecrets(context.cluster)
        self.removed_targets = RemovedTargets(host, context.cluster)
        log = VerificationLog(library, host.events)
        self.overview = BackupOverview(library, log, nodes.neighbours)
        self.backup_promises = BackupPromises(library, log)
        self.schedules = BackupSchedules(library, log, host.inventory, nodes.neighbours)
        self.follower = ScheduleFollower(library, host.inventory, nodes.neighbours)
        self.runner = ScheduleRunner(library, log, host.inventory, host.tasks)
        self.verification_runner = VerificationRunner(library, log, host.inventory, host.tasks)
        self.creation = BackupCreation(
            host, library, storage.temporary_snapshots, Fence(context.hooks), networks.topology
        )
        self.live_copies = RestoreCopies(host, library, Fence(context.hooks))
        live = LiveRestores(host, self.live_copies)
        self.restores = BackupRestores(
            host, context.hooks, library, images.imports, networks.topology, live
        )
        self.cluster_restores = ClusterRestores(
            host, context.hooks, library, networks, RestoreNodes(host, context.peers, nodes)
        )
        self.attachments = BackupAttachments(
            host, library, context.data.root / ATTACHMENTS_DIRECTORY
        )
        self.disks = BackupDisks(
            host, library, storage.restores, storage.vms.trash_store, self.attachments
        )
        self.verification = BackupVerification(host, library, log, storage.vms.provisioner)

    async def open(self) -> None:
        await self.attachments.open()

    def background_work(self) -> Sequence[BackgroundWork]:
        return (
            self.locks.controller,
            self.live_copies.controller,
            self.attachments.controller,
            self.follower.controller,
            self.runner.controller,
            self.runner.result_controller,
            self.verification_runner.controller,
            self.removed_targets.controller,
            self.target_secrets.controller,
            self.target_checks.controller,
        )
