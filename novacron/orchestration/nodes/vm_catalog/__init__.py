"""The VM catalog: every VM's spec and node, stored so that they outlive that node.

Begin with ``service.py``, which keeps the records of this node's VMs current. ``pool_records.py``
copies them into a shared pool, where they need no quorum.
"""
