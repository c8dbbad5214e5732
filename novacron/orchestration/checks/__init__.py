"""Checks that an operator runs. No other wing depends on them.

Begin with ``doctor/`` for the checks of one host, or with ``selftest/`` for ``cluster test``.
"""
