"""Request models for the usage of the host and its VMs."""

from typing import Literal

from pydantic import Field

from novacron.orchestration.frame.requests import OfVm, Request


class ReadUsage(Request):
    span: Literal["hour", "day", "week", "month", "year"] = Field(
        "day", description="Period of resource usage to report."
    )


class ReadVmUsage(ReadUsage, OfVm):
    """Read a VM's resource usage."""
