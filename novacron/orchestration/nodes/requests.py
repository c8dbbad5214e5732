"""Request models for the nodes of the cluster, and the VMs of all of them."""

from pydantic import Field

from novacron.orchestration.frame.requests import FullName, Request


class ListAll(Request):
    """List the VMs of all nodes."""

    fresh: bool = Field(
        True,
        description="Query the other nodes now for this list. false: return their cached state immediately.",
    )


class CheckVms(Request):
    """Check what was asked for the VMs of all nodes."""

    ids: str = Field(
        "",
        max_length=4096,
        pattern=r"^([0-9a-f-]{36}(,[0-9a-f-]{36})*)?$",
        description="Only the VMs with these ids, separated by commas, in whichever project. Unknown ones are left out.",
    )
    failing: bool = Field(False, description="Only the VMs for which something does not hold.")
    list_targets: bool = Field(
        False,
        description="List the backup targets first, for up to 8 s, instead of relying on their last listings.",
    )


class OfVmName(Request):
    """The name of a VM on any node."""

    name: FullName = Field(description="The VM's name; case-insensitive.")


class OfHost(Request):
    """A node of the cluster."""

    node: str = Field(
        min_length=1,
        max_length=255,
        description="The node's name, id or id prefix (4+ characters).",
    )
