"""Results of the doctor's checks, and their report. The CLI also uses this without a node."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Literal

from novacron.errors import NovaCronError
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

Status = Literal["ok", "skipped", "warning", "failed"]
_WORST_FIRST: tuple[Literal["failed", "warning"], ...] = ("failed", "warning")
BY_SEVERITY: Final[tuple[Status, ...]] = ("ok", "skipped", "warning", "failed")

NODE_UNIT: Final = "novacron.service"
LAUNCHER_UNIT: Final = "novacron-launcher.service"
NETWORK_UNIT: Final = "novacron-network.service"


class Finding(Record):
    status: Status
    code: str
    """Stable, for scripts and tests: ``kvm.absent``. Empty if the check passed."""
    summary: str
    remedy: str = ""
    commands: Sequence[str] = ()
    """Shell lines that carry out the remedy, as root on the checked host."""


def ok(summary: str) -> Finding:
    """Build the finding for a check that passed."""
    return Finding("ok", "", summary)


def skipped(code: str, summary: str) -> Finding:
    """Build the finding for a check that does not apply, or depends on one that failed."""
    return Finding("skipped", code, summary)


def warning(code: str, summary: str, remedy: str, *commands: str) -> Finding:
    """Build the finding for a problem that makes VMs slower or less safe."""
    return Finding("warning", code, summary, remedy, commands)


def failed(code: str, summary: str, remedy: str, *commands: str) -> Finding:
    """Build the finding for a configured feature that does not work."""
    return Finding("failed", code, summary, remedy, commands)


def from_error(code: str, error: NovaCronError, remedy: str, *commands: str) -> Finding:
    """Build a failed finding from *error*, using *remedy* and *commands* if it has no remedy."""
    summary = f"{error.what}: {error.why}" if error.why else error.what
    if error.key:
        summary += f" [{error.key}]"
    if error.remedy:
        return failed(code, summary, error.remedy)
    return failed(code, summary, remedy, *commands)


def drop_in(unit: str, name: str, setting: str) -> tuple[str, ...]:
    """Return the commands that add *setting* to a systemd *unit* and apply it."""
    directory = f"/etc/systemd/system/{unit}.d"
    file = shlex.quote(f"{directory}/{name}.conf")
    return (
        f"mkdir -p {directory}",
        f"printf '%s\\n' '[Service]' {shlex.quote(setting)} > {file}",
        f"systemctl daemon-reload && systemctl restart {unit}",
    )


def report(node: str, findings: Sequence[tuple[str, Finding]]) -> responses.DoctorReport:
    """Build the ``node.doctor`` response from each check's name and finding."""
    statuses = {finding.status for _, finding in findings}
    return {
        "node": node,
        "status": next((one for one in _WORST_FIRST if one in statuses), "ok"),
        "findings": [
            {
                "check": check,
                "status": finding.status,
                "code": finding.code,
                "summary": finding.summary,
                "remedy": finding.remedy,
                "commands": list(finding.commands),
            }
            for check, finding in findings
        ],
    }
