"""Answer records of the checks of a host."""

from typing import Literal

from pydantic import Field

from novacron.api.operations.answers.answer import Answer


class DoctorFinding(Answer):
    """What one check found."""

    check: str = Field(description="Such as `kvm`, `pool local` or `bridge br0`.")
    status: Literal["ok", "skipped", "warning", "failed"] = Field(
        description="warning: VMs run, but slower or less safely. skipped: the check does not apply, or depends on one that failed."
    )
    code: str = Field(description="Stable, such as `kvm.absent`; empty where the status is ok.")
    summary: str
    remedy: str = Field(description="What to do about a warning or failure.")
    commands: list[str] = Field(
        description="Shell lines that go with the remedy, to run as root on the checked host."
    )


class DoctorReport(Answer):
    """The checks of one host."""

    node: str = Field(description="Name of the node that ran them.")
    status: Literal["ok", "warning", "failed"] = Field(description="The worst of the findings.")
    findings: list[DoctorFinding]
