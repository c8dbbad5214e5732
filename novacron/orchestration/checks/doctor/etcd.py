"""Checks that etcd can run under the node's unit, and that the cluster has a quorum."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.voters.process import DEBIAN_PACKAGE, with_parent_death_signal
from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, skipped, warning
from novacron.orchestration.checks.doctor.versions import ETCD, check_version_supported

if TYPE_CHECKING:
    from novacron import responses

_STATUS: Final = "novacron cluster status"


async def installed_version() -> str | None:
    """Run etcd as the node would; return its version, or None if absent. Raises OSError."""
    program = shutil.which("etcd")
    if program is None:
        return None
    done = await trio.run_process(
        with_parent_death_signal([program, "--version"]),
        capture_stdout=True,
        stderr=subprocess.STDOUT,
        check=False,
    )
    output = done.stdout.decode(errors="replace").strip()
    found = re.search(r"Version: (\d+\.\d+\S*)", output)
    if done.returncode or found is None:
        raise OSError(f"{output[:200] or 'no output'} (exit status {done.returncode})")
    return found[1]


async def check_etcd(*, in_cluster: bool, external: bool) -> Finding:
    """Check that etcd can run here, unless ``dwcp.ass.endpoints`` names an *external* one."""
    if external:
        return skipped("etcd.external", "not needed: dwcp.ass.endpoints names an external etcd")
    finding = await _check_etcd_executable()
    if in_cluster or finding.status == "ok":
        return finding
    if finding.code == "etcd.missing":
        return skipped("etcd.not_needed", "not installed; only a cluster needs it")
    return finding._replace(status="warning")


async def _check_etcd_executable() -> Finding:
    try:
        version = await installed_version()
    except OSError as exc:
        summary = f"the node cannot execute etcd, so it cannot vote: {exc}"
        return failed(
            "etcd.broken",
            summary,
            "if `etcd --version` works in a shell, remove the drop-in that restricts the node; otherwise reinstall etcd",
            "systemctl cat novacron.service",
            f"apt install --reinstall {DEBIAN_PACKAGE}",
        )
    if version is None:
        return warning(
            "etcd.missing",
            "etcd is not installed, so this node cannot vote; fail-over needs three voters",
            "install etcd; its own service can stay disabled",
            f"apt install {DEBIAN_PACKAGE} && systemctl disable --now etcd",
        )
    return check_version_supported(ETCD, version) or ok(f"{version}, and the node can execute it")


def check_quorum(cluster: responses.ClusterView, node_id: str, etcd_log: Path | None) -> Finding:
    """Check the quorum. An external etcd has no log here."""
    voters = [one for one in cluster["voters"] if one["role"] == "voter"]
    down = [one for one in voters if one["state"] in ("down", "does not answer")]
    count = f"{len(voters) - len(down)} of {len(voters)} voters are up"
    names = ", ".join(one["name"] for one in down)
    if any(one["node_id"] == node_id for one in down):
        return failed(
            "quorum.own_etcd_down",
            f"this node's etcd is not running; {count}",
            "check why etcd exited; the node keeps restarting it",
            f"tail {etcd_log}",
            "novacron logs --component state -n 10",
        )
    if cluster["leader"] is None or len(down) * 2 >= len(voters):
        return failed(
            "quorum.lost",
            f"no quorum, so no fail-over: {count if voters else cluster['why']}",
            f"bring back {names}; use `novacron cluster recover` only if they are permanently lost"
            if down
            else "check that the nodes reach each other, also on etcd's port (dwcp.ass.port)",
            _STATUS,
        )
    if down:
        return warning(
            "quorum.voter_down", f"{count}; down: {names}", f"bring back {names}", _STATUS
        )
    # An external etcd may have more members than the endpoints that are named.
    if len(voters) < 3 and etcd_log is not None:
        obstacles = [
            f"{one['name']}: {one['cannot_vote']}"
            for one in cluster["others"]
            if one["cannot_vote"]
        ]
        return warning(
            "quorum.too_few_voters",
            f"only {' and '.join(one['name'] for one in voters)} can vote; "
            "fail-over needs three voters",
            "; ".join(obstacles[:3])
            or "run three nodes with etcd installed; they become voters automatically",
            _STATUS,
        )
    return ok(f"{count}, {cluster['leader']} is the leader")
