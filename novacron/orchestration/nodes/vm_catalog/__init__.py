"""The VM catalog: every VM's spec and node, stored so that they outlive that node.

``records``        what is stored
``service``        keeps the records of this node's VMs current
``pool_records``   their copy in a shared pool, which needs no quorum
``volume_sync``    matches a record to the volumes that an interrupted task left
"""
