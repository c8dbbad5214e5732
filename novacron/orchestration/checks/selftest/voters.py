"""Judges how long the voters' disks take to make a write durable."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from novacron.orchestration.checks.selftest.fsync import FsyncTimer
from novacron.orchestration.checks.selftest.results import CheckError, LeftOutError
from novacron.orchestration.checks.selftest.run import Run
from novacron.orchestration.frame.peers import UnknownRequestError

if TYPE_CHECKING:
    from novacron import responses

SLOW_SECONDS: Final = 0.01
"""etcd's advice for the 99th percentile."""
TOO_SLOW_SECONDS: Final = 0.1
"""As the median. Every write then takes as long as the leader has between its heartbeats."""
REMEDY: Final = (
    "put the data directory on an SSD with power-loss protection, apart from the VMs' disks"
)


async def check_fsync(run: Run, timer: FsyncTimer) -> None:
    if run.context.state is not None and run.context.state.uses_external_etcd:
        run.results.check("fsync").end("left_out", "fsync.external", "etcd runs on other hosts")
        return
    cluster: responses.ClusterView = await run.calls.read("cluster.read")
    voters = {one["node_id"]: one["name"] for one in cluster["voters"] if one["role"] == "voter"}
    voters = voters or {run.context.own.id: run.context.own.name}
    run.results.announce("timing fsync on the voters", len(voters))
    # One at a time, so that the quorum never has two busy disks.
    for id, name in voters.items():
        with run.results.check("fsync", name) as check:
            try:
                times = await timer.measure(id)
            except UnknownRequestError:
                raise LeftOutError("node.older", "the node runs an earlier release") from None
            median, p99 = times.median_seconds, times.p99_seconds
            check.figures.update(median_seconds=round(median, 6), p99_seconds=round(p99, 6))
            summary = f"median {median * 1000:.1f} ms, 99 % within {p99 * 1000:.1f} ms"
            if median > TOO_SLOW_SECONDS:
                raise CheckError("fsync.too_slow", f"{summary}: too slow for etcd", REMEDY)
            if p99 > SLOW_SECONDS:
                advice = f"etcd should have {SLOW_SECONDS * 1000:g} ms"
                check.end("warning", "fsync.slow", f"{summary}; {advice}", REMEDY)
            else:
                check.passed(summary)
        run.results.advance()
