"""Request models for the doctor."""

from pydantic import Field

from novacron.orchestration.frame.requests import Request


class RunDoctor(Request):
    """Run the diagnostic checks of a host."""

    timeout_seconds: float = Field(
        30.0, ge=1, le=600, description="A diagnostic check that takes longer fails."
    )
