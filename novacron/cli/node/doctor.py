"""``novacron doctor``: run the node's host checks and print the findings with remedies."""

from __future__ import annotations

import argparse
import re
import socket
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.cli.client import WRITE_TIMEOUT_SECONDS, client_for
from novacron.cli.command import Command
from novacron.cli.options import flag, option
from novacron.cli.output.manual_pages import see_lines
from novacron.cli.output.result import print_result, prints_json
from novacron.cli.output.tables import cell, terminal_width
from novacron.cli.output.wrapping import wrap_with_hanging_indent
from novacron.cli.stored import parse_duration
from novacron.errors import DeniedError, NovaCronError
from novacron.orchestration.checks.doctor.findings import BY_SEVERITY, report
from novacron.system import exits

if TYPE_CHECKING:
    from novacron import responses


DEFAULT_TIMEOUT_SECONDS = 30.0
MAX_TIMEOUT_SECONDS = 600.0
_LABELS = {"ok": "ok", "skipped": "-", "warning": "WARN", "failed": "FAIL"}
_INDENT = " " * 6
_CAUSES = {
    "quorum.voter_down": ("peers.unreachable",),
    "peers.unreachable": ("quorum.lost",),
    "etcd.one_network": ("quorum.lost", "peers.unreachable", "path.unreachable"),
}
"""By a finding's code, the codes of those that it may follow from."""


def _parse_timeout_option(text: str) -> float:
    seconds = parse_duration(text)
    if seconds > MAX_TIMEOUT_SECONDS:
        raise argparse.ArgumentTypeError("the maximum timeout is 10m")
    return seconds


def run_host_diagnostics(args: argparse.Namespace) -> int:
    response: responses.DoctorReport
    has_responded = False
    try:
        client = client_for(args)
        # A frozen node still accepts connections; a short call detects that sooner.
        forward_to, client.node = client.node, ""
        client.get("version", "respond")
        client.node, has_responded = forward_to, True
        request = {"timeout_seconds": args.timeout}
        deadline = args.timeout + WRITE_TIMEOUT_SECONDS
        response = client.post("node/doctor", request, "run its checks", timeout_seconds=deadline)
    except NovaCronError as error:
        if has_responded and isinstance(error, DeniedError) and not prints_json(args):
            raise  # A role that may not run the checks is no fault of the node.
        from novacron.cli.node.doctor_offline import diagnose, is_local

        name = args.at_node or args.address or args.context
        response = report(socket.gethostname() if is_local(args) else name, diagnose(args, error))
    print_result(args, response, lambda: format_findings(response, terminal_width()))
    if response["status"] == "failed":
        return exits.FAILED
    return exits.DEGRADED if args.strict and response["status"] == "warning" else exits.OK


def _cause_of(
    finding: responses.DoctorFinding, findings: Sequence[responses.DoctorFinding]
) -> responses.DoctorFinding | None:
    """Return the finding about a lost host or network that *finding* follows from, if any."""
    for code in _CAUSES.get(finding["code"], ()):
        if cause := next((one for one in findings if one["code"] == code), None):
            return cause if _is_only_about_absence(finding, cause) else None
    return None


def _is_only_about_absence(
    finding: responses.DoctorFinding, cause: responses.DoctorFinding
) -> bool:
    """Return whether *finding* says nothing but that hosts do not respond, as *cause* does."""
    named = {*re.findall(r"[\w.-]+", cause["summary"])}
    if finding["code"] == "quorum.voter_down":
        return named.issuperset(finding["summary"].partition("down: ")[2].split(", "))
    parts = finding["summary"].split("; ")
    return all(re.search("unreachable$|does not reach|has no leader$", part) for part in parts)


def format_findings(response: responses.DoctorReport, width: int | None) -> str:
    """Format doctor's findings, worst last. Commands are not wrapped, so they can be pasted."""
    findings = sorted(response["findings"], key=lambda one: BY_SEVERITY.index(one["status"]))
    name_width = max(len(one["check"]) for one in findings)
    causes = {one["check"]: cause for one in findings if (cause := _cause_of(one, findings))}
    lines = []
    for one in (one for one in findings if one["check"] not in causes):
        start = f"{_LABELS[one['status']]:<6}{cell(one['check']):<{name_width}}  "
        lines += wrap_with_hanging_indent(start, cell(one["summary"]), width)
        for other in (other for other in findings if causes.get(other["check"]) is one):
            start = f"{_INDENT}- {cell(other['check'])}: "
            lines += wrap_with_hanging_indent(start, cell(other["summary"]), width)
        if one["remedy"]:
            lines += wrap_with_hanging_indent(f"{_INDENT}do: ", cell(one["remedy"]), width)
        lines += [f"{_INDENT}    {cell(command)}" for command in one["commands"]]
        lines += see_lines(one["summary"], one["remedy"], start=f"{_INDENT}see: ")
    counts = Counter(one["status"] for one in findings)
    warnings = f"{counts['warning']} warning{'' if counts['warning'] == 1 else 's'}"
    total = f"{cell(response['node'])}: {counts['failed']} failed, {warnings}, {counts['ok']} ok."
    if any(one["commands"] for one in findings):
        total += " Run the commands as root on that host."
    return "\n".join([*lines, "", total])


COMMANDS = [
    Command(
        "doctor - Check the host and suggest fixes",
        "Check the host from inside the running services: KVM, a throw-away VM, etcd and the quorum,\npools, bridges, huge pages, clock, versions, limits and shutdown. Each finding has a remedy.\nIf the node does not respond, diagnose why.",
        {
            "sudo novacron doctor": "after an installation or upgrade, or when VMs do not start",
            "novacron doctor --node two": "check another node's host",
            "novacron doctor --json --strict": "for scripts; warnings count too",
        },
        run_host_diagnostics,
        flag("--strict", "exit with 3 if there are warnings"),
        option(
            "--timeout DURATION",
            "timeout for the checks, such as 90 or 2m (default: 30s)",
            type=_parse_timeout_option,
            default=DEFAULT_TIMEOUT_SECONDS,
        ),
        exit_codes={
            "0": "no check failed; there may be warnings",
            "1": "a check failed, or the node is not responding",
            "3": "with --strict: warnings, but no failure",
        },
    )
]
