"""The fence: this node's lease, and the ownership that keeps a VM from running on two nodes.

Begin with ``core.py``, which decides each step for a VM; ``engine.py`` takes the steps.
``availability/failover/`` registers the VMs that this node takes over.
"""

from typing import Final

MARK_KIND: Final = "shared_vm"
"""Kind of the host records that mark a VM as open to takeover by other nodes."""
