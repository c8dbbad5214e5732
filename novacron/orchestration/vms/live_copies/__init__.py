"""Runs VMs whose disks are still elsewhere, and copies those: from a backup, or from a source.

Begin with ``copies.py``. It has no component: ``backups/`` and ``imports/sources/`` each build the
copies of their kind.
"""
