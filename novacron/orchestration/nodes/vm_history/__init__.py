"""Where a VM is, and what became of it. It is derived from other records, and stores nothing.

Begin with ``core.py``, which has the rules. ``census.py`` reads the records for them. Lists use
them through ``listings.py``, and searches through ``vm_search.py``.
"""
