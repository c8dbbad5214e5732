"""The trash: data replaced by restores, rollbacks and fail-overs, retained for a set time.

Begin with ``store.py``, which keeps the entries. The commands are in ``storage/trash.py``.
"""
