"""The VMs on this node: creating, editing, starting, stopping and deleting them.

Begin with ``service.py``, which handles the requests. ``provisioner.py`` creates what
``scheduler/`` has planned, and deletes. ``power_commands.py`` starts and stops, and ``agent.py``
keeps each VM in its desired state.
"""
