"""Other hypervisors that the cluster reaches over SSH, and the imports of their VMs.

Begin with ``waves.py``, the task of an import. ``planner.py`` decides what a VM becomes here, and
``takeovers.py`` takes it over. Each kind of hypervisor has a driver in ``vm/sources/``.
"""
