"""Responses of the host checks (`novacron doctor`)."""

from typing import Annotated, Literal, TypedDict


class DoctorFinding(TypedDict):
    """The result of one host check."""

    check: Annotated[str, "Name of the host check: `kvm`, `pool local`, `bridge br0`, …"]
    status: Annotated[
        Literal["ok", "skipped", "warning", "failed"],
        "warning: VMs run, but slower or less safely. skipped: the check does not apply, or depends on one that failed.",
    ]
    code: Annotated[str, "Stable code, such as `kvm.absent`; empty if the status is ok."]
    summary: str
    remedy: Annotated[str, "What to do about a warning or failure."]
    commands: Annotated[
        list[str], "Shell commands for the remedy, to run as root on the checked host."
    ]


class DoctorReport(TypedDict):
    """The results of all checks on one host."""

    node: Annotated[str, "Name of the node that ran the checks."]
    status: Annotated[Literal["ok", "warning", "failed"], "The worst host check's status."]
    findings: list[DoctorFinding]
