"""Request models for recovering the VM of a lost node."""

from pydantic import Field

from novacron.orchestration.frame.requests import Request


class RecoverVm(Request):
    """Recover a VM whose node is down, on the node that receives this request."""

    name: str = Field(
        min_length=1, max_length=320, description="The VM's name or id, or NAME@NODE."
    )
    node_is_off: bool = Field(
        False,
        description="Asserts that the VM's host is powered off, not only its node stopped. It ends the waits for that node, but no lock-out by a pool. After the node was removed, only the lease of a planned stop needs it.",
    )
    start: bool = Field(True, description="Start the recovered VM if it was running.")
    forget: bool = Field(
        False, description="Only delete the cluster's record of the VM, and leave its files."
    )
