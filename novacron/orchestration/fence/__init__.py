"""The fence: this node's lease, and the ownership that keeps a VM from running on two nodes."""

from typing import Final

MARK_KIND: Final = "shared_vm"
"""Kind of the host records that mark a VM as open to takeover by other nodes."""
