"""The spec and the node of every VM, stored where they outlive that node.

``records``        what is stored
``service``        keeps the records of this node's VMs current
``pool_records``   their copy in a shared pool, which needs no quorum
``settling``       fits a record to the volumes that an interrupted task has left
"""
