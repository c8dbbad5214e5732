"""Runs VMs whose disks are still elsewhere, and copies those: from a backup, or from a source.

It has no component. ``backups`` and ``sources`` each build the copies of their kind.
"""
