"""``novacron doctor``: host checks, run by the node so that its real sandbox applies.

Begin with ``service.py``, which lists the checks. Most other modules check one subject each.
"""
