"""Imports the VMs of other hypervisors.

Begin with ``foreign_imports.py`` for uploaded files such as an OVA, or with ``sources/`` for a host
that is reached over SSH. The component in ``sources/`` runs both. NovaCron's own exports come back
through ``storage/archive_imports.py``.
"""
