"""Periodic background jobs."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import trio

from novacron import observe
from novacron.component import Criticality, ObservableComponent, Phase
from novacron.database import Database
from novacron.environment import Environment
from novacron.node.ready.discovery import Discovery
from novacron.record import Record

_log = logging.getLogger("novacron.readiness")

# Prometheus renames the released label `job` to `exported_job`; its twin `job_name` keeps its name.
_runs = observe.Counter(
    "novacron_job_runs_total",
    "Runs of background jobs. Select by job_name: Prometheus renames job.",
    ("job", "outcome", "job_name"),
)
_seconds = observe.Histogram(
    "novacron_job_seconds", "Duration of background jobs.", ("job", "job_name")
)


class Job(Record):
    name: str
    interval_seconds: float  # between the end of a run and the next; also a run's timeout
    run: Callable[[], Awaitable[object]]


class BackgroundJobs(ObservableComponent):
    """Runs each job in a task of its own; one that fails is logged, counted and run again."""

    name = "background_jobs"
    phase = Phase.POST_INIT
    criticality = Criticality.WARNING

    def __init__(
        self, environment: Environment | None, database: Database, discovery: Discovery | None
    ) -> None:
        self._environment = environment
        self._database = database
        self._last: dict[str, str] = {}

    def list_jobs(self) -> list[Job]:
        found = []
        if self._database.store.engine == "sqlite":
            # SQLite's manual asks for it "every few hours" on connections that live long.
            found.append(Job("database_optimize", 4 * 3600.0, self._optimize_sqlite))
        if self._environment is not None:
            # Facts such as link speed and clock synchronisation change in minutes, not seconds.
            found.append(Job("environment_refresh", 300.0, self._environment.refresh))
        return found

    async def _optimize_sqlite(self) -> None:
        await self._database.store.execute("PRAGMA optimize")

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Start a task for each periodic job."""
        for job in self.list_jobs():
            nursery.start_soon(self._run_periodically, job)

    async def shutdown(self) -> None:
        """Do nothing: the nursery is cancelled, which jobs must tolerate at any await."""

    async def _run_periodically(self, job: Job) -> None:
        while True:
            await trio.sleep(job.interval_seconds)
            began = trio.current_time()
            try:
                with trio.fail_after(job.interval_seconds):
                    await job.run()
                outcome = "done"
            except Exception as exc:
                outcome = "failed"
                _log.warning("background job failed: %s", exc, extra={"job": job.name})
            self._last[job.name] = outcome
            _runs.inc(job.name, outcome, job.name)
            _seconds.observe(trio.current_time() - began, job.name, job.name)

    def statistics(self) -> Mapping[str, Any]:
        """Return the last outcome of each job."""
        return {"jobs": {job.name: self._last.get(job.name, "waiting") for job in self.list_jobs()}}
