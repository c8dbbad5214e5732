"""The VMs on this node.

``service`` handles requests, ``provisioner`` creates and deletes, ``power`` starts and stops
(through :mod:`novacron.vm.hypervisor`), and ``agent`` keeps each VM in its desired state.
"""
