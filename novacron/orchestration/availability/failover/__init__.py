"""Fail-over: restarts the VMs of a lost node on other nodes, once the fence allows it.

Begin with ``takeovers.py``, which serves the fence's engine, or with ``recovery.py`` for
``vm recover``.
"""
