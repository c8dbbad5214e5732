"""Response records of the host checks (`novacron doctor`)."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.responses.response import Response


class DoctorFinding(Response):
    """The result of one host check."""

    check: str = Field(description="Name of the host check: `kvm`, `pool local`, `bridge br0`, …")
    status: Literal["ok", "skipped", "warning", "failed"] = Field(
        description="warning: VMs run, but slower or less safely. skipped: the check does not apply, or depends on one that failed."
    )
    code: str = Field(description="Stable code, such as `kvm.absent`; empty if the status is ok.")
    summary: str
    remedy: str = Field(description="What to do about a warning or failure.")
    commands: list[str] = Field(
        description="Shell commands for the remedy, to run as root on the checked host."
    )


class DoctorReport(Response):
    """The results of all checks on one host."""

    node: str = Field(description="Name of the node that ran the checks.")
    status: Literal["ok", "warning", "failed"] = Field(description="The worst host check's status.")
    findings: list[DoctorFinding]
