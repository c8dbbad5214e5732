"""The ways in which a maintenance run stops."""

from novacron.errors import ApiError, ConflictError, InvalidError, UnavailableError

RESUME = "run the same command again to resume"


class MaintenanceBlockedError(ApiError, UnavailableError):
    """The quorum, a voter, the capacity or a replica does not allow taking a host down."""

    code = "cli.maintenance_blocked"


class MaintenanceConflictError(ApiError, ConflictError):
    """Another run is under way or unfinished."""

    code = "cli.maintenance_conflict"


class MaintenanceFailedError(ApiError, UnavailableError):
    """The operator's command failed, or a host or its VMs did not come back."""

    code = "cli.maintenance_failed"


class HostNameError(ApiError, InvalidError):
    """A node's name cannot be given to the operator's command."""

    code = "cli.maintenance_host_name"


class ProgressFileError(ApiError, UnavailableError):
    """The run's progress cannot be read or saved."""

    code = "cli.maintenance_progress"


def describe_error(error: ApiError) -> str:
    """Return what failed and why, for use within another message."""
    return ": ".join(filter(None, (error.what, error.why)))
