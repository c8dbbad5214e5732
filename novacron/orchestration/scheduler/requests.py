"""Request models for the cluster's default CPU."""

from pydantic import Field

from novacron.orchestration.frame.requests import Request


class SetCpuCap(Request):
    """The most that the default CPU may have."""

    cap: str = Field(
        pattern=r"^[A-Za-z0-9._-]{0,64}$",
        description="x86-64-v2, x86-64-v3, x86-64-v4, or a QEMU model such as EPYC-Rome. Empty: no cap.",
    )
