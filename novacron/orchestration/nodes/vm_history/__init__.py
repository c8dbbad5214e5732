"""Where a VM is, and what became of it. All but ``lines.py`` is derived from other records.

Begin with ``core.py``, which has the rules. ``census.py`` reads the records for them. Lists use
them through ``listings.py``, and searches through ``vm_search.py``. ``service.py`` deals with the
VMs that come back from the trash or from a backup.
"""
