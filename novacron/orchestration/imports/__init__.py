"""Imports VMs: exports and backups in ``vm_imports``, other hypervisors' in ``foreign_imports``.

It has no component. ``images`` builds the former and ``sources`` the latter, so that restoring a
backup neither needs the scheduler nor loads the parsers of other hypervisors.
"""
