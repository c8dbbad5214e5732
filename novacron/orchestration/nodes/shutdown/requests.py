"""Request models for the shutdown of the cluster."""

from pydantic import Field

from novacron.orchestration.frame.requests import Request


class ShutDownCluster(Request):
    """Shut down all guests in reverse order of their dependencies, then stop all nodes."""

    timeout: float | None = Field(
        None,
        gt=0,
        le=3600,
        description="Seconds that each guest has to shut down. Null: its node's orchestration.shutdown_timeout.",
    )
    force: bool = Field(
        False,
        description="Power off a guest that does not shut down. Otherwise it keeps running, and no node stops.",
    )
    skip_unreachable: bool = Field(
        False,
        description="Leave out the nodes that do not respond or run an older release, instead of refusing.",
    )
