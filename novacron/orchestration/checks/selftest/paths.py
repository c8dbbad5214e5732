"""Tries the hosts' own networks with full-size packets, before a migration depends on them."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.checks.doctor.component import HostDoctor
from novacron.orchestration.checks.doctor.paths import path_checks
from novacron.orchestration.checks.doctor.runner import run_checks
from novacron.orchestration.checks.selftest.run import Run
from novacron.pacing.timeouts import hang_timeout

PROBE_SECONDS: Final = hang_timeout(60.0)


async def check_paths(run: Run) -> None:
    """Probe from this node only: that crosses each host's port in both directions."""
    run.results.announce("sending full-size packets between the hosts")
    probe = (await run.orchestration.feature(HostDoctor).use()).paths
    checks = path_checks(probe, "", run.context.cluster) if probe else {}
    if not checks:
        run.results.check("path").end("left_out", "node.only_one", "it takes two hosts")
    for name, finding in await run_checks(checks, PROBE_SECONDS):
        check = run.results.check(
            "path", subject=name.removeprefix("path ").removesuffix("-networks")
        )
        remedy = ": ".join(filter(None, (finding.remedy, "; ".join(finding.commands))))
        if finding.status == "ok":
            check.passed(finding.summary)
        elif finding.status == "skipped":
            check.end("left_out", finding.code, finding.summary)
        else:
            check.end(finding.status, finding.code, finding.summary, remedy)
