"""The request model for a migration to another site."""

from pydantic import Field

from novacron.orchestration.frame.requests import FullName, OfVm, Reference
from novacron.orchestration.sites.copies.bounds import MAX_MAPPINGS
from novacron.orchestration.sites.protection.requests import PoolName


class MigrateVmToSite(OfVm):
    """Migrate a running or stopped VM to a paired site."""

    site: Reference = Field(description="The other site's name.")
    to: str = Field(
        "", max_length=255, description="Name or id of its node. Empty: that site chooses."
    )
    pool_map: dict[PoolName, PoolName] = Field(
        {},
        max_length=MAX_MAPPINGS,
        description="The other site's pool for each of this site's, beside the protection's map.",
    )
    network_map: dict[FullName, FullName] = Field(
        {},
        max_length=MAX_MAPPINGS,
        description="The same for networks, by their full names.",
    )
    max_downtime: float = Field(
        0.3, gt=0, le=60, description="Maximum downtime at switch-over, in seconds."
    )
    limit_bps: int = Field(
        0,
        ge=0,
        lt=2**53,
        description="Rate limit for copying RAM, in bytes per second; 0: no limit.",
    )
    offline: bool = Field(False, description="Shut a running VM down for the migration.")
