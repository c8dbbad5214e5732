"""The policy of ``orchestration.rebalance_after``: a host that stays too full sends one VM away.

It judges by allocations alone. Each host decides for itself, so it needs no record in the cluster.
"""

from __future__ import annotations

import logging
import math
from functools import partial
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.controller import report_error
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.migration.requests import MigrateVm
from novacron.orchestration.migration.source import MigrationSource
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.balancing.holds import Bonds
from novacron.orchestration.scheduler.balancing.layout import LayoutReader
from novacron.orchestration.scheduler.balancing.plans import (
    Plan,
    PlannedMigration,
    dry_run_migration,
)
from novacron.orchestration.scheduler.candidates import build_fleet, host_of, need_of_listed
from novacron.placement.moves import MANUAL
from novacron.security import Principal, Role
from novacron.tasks.record import check_done

log = logging.getLogger("novacron.orchestration")

MAX_INTERVAL_SECONDS: Final = 15.0
_CALLER: Final = "node"
_PRINCIPAL: Final = Principal("node", _CALLER, Role.OPERATOR)


class FillLimitPolicy:
    def __init__(
        self,
        host: Host,
        context: NodeContext,
        nodes: NodeServices,
        migration: MigrationSource,
        reader: LayoutReader,
    ) -> None:
        self._host = host
        self._tasks = host.tasks
        self._nodes = nodes
        self._migration = migration
        self._reader = reader
        self._fill_to = context.settings.fill_to
        self._after_seconds = context.settings.rebalance_after
        self._check_at: float | None = None
        self._too_full_since: float | None = None

    def rest(self) -> None:
        """Forget how long this host has been too full, because the other policy is in charge."""
        self._check_at = self._too_full_since = None

    async def check_if_due(self) -> float:
        """Check this host if an interval has passed, and return the seconds until the next check."""
        if not self._after_seconds:
            return math.inf
        if self._check_at is not None:
            if (left_seconds := self._check_at - trio.current_time()) > 0:
                return left_seconds
            await self._migrate_if_too_full()
        interval_seconds = min(self._after_seconds / 4, MAX_INTERVAL_SECONDS)
        self._check_at = trio.current_time() + interval_seconds
        return interval_seconds

    async def _migrate_if_too_full(self) -> None:
        """Migrate one VM away once this host has been too full for long enough."""
        # An attempt, or a check that fails, starts the time anew.
        since, self._too_full_since = self._too_full_since, None
        if not await self._has_cause_to_migrate() or (move := await self._plan()) is None:
            return
        now = trio.current_time()
        if since is None or now - since < self._after_seconds:
            self._too_full_since = now if since is None else since
            return
        log.info("this host is too full: migrating %s to %s", move.name, move.target.name)
        try:
            task = await self._migration.migrate(MigrateVm(vm=move.vm, to=move.target.id), _CALLER)
            check_done(await self._tasks.wait_ended(task.id))
        except NovaCronError as exc:
            report_error(exc, f"migrate {move.name} to {move.target.name}")

    async def _has_cause_to_migrate(self) -> bool:
        """Return whether this host is too full or breaks a rule, without asking other nodes."""
        vms = self._nodes.local_vms.list()
        fleet = await build_fleet([host_of(await self._nodes.own.status(), vms)], self._fill_to)
        return fleet.share(0) > self._fill_to or any(
            fleet.violates_anti_affinity(need_of_listed(vm), 0) for vm in vms if vm.get("away_from")
        )

    async def _plan(self) -> PlannedMigration | None:
        """Return the first migration of a rebalance that may move only this host's VMs."""
        layout, own = (await self._reader.read()).without_loads(), self._nodes.neighbours.own.id
        layout = layout.holding(
            {vm.id: "is on another node" for vm in layout.vms if vm.node != own}
        )
        bonds, vms = Bonds(self._host), self._host.inventory.vms
        layout = layout.holding({id: bonds.why_bound(vm) for id, vm in vms.items()})
        plan = await Plan(layout, MANUAL, self._fill_to).open()
        dry_run = partial(dry_run_migration, self._nodes, self._migration, _PRINCIPAL)
        return await plan.next_migration(dry_run, {})
