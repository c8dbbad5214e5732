"""The nodes of the cluster: their state, which VMs each has, and calls to them.

Begin with ``neighbours.py``, which tracks the other nodes, or with ``forwarder.py``, which sends a
call to a VM's node. ``vm_catalog/`` and ``vm_history/`` know the VMs of nodes that are down.
``addresses/`` changes a node's addresses, and ``shutdown/`` stops the whole cluster.
"""
