"""This node's machines and images.

``service`` takes the requests, ``provisioner`` creates and deletes, ``power`` starts and stops (through
:mod:`novacron.vm.hypervisor`), and ``agent`` keeps each machine in the state its operator wants.
"""
