"""The VMs on this node.

``service`` handles requests, ``provisioner`` creates and deletes, ``power_commands`` starts and
stops, and ``agent`` keeps each VM in its desired state.
"""
