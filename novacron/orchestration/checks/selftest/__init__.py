"""``novacron cluster test``: proves a cluster with real guests, through the ordinary operations.

Begin with ``stages.py``, which orders the checks. ``service.py`` runs them as a task, and
``speed.py`` is the test with ``--speed``.
"""
