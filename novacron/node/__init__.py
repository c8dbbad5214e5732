"""The node process: its command line, its composition, and the last steps before READY.

It imports every component, unlike :mod:`novacron.boot`, which imports none.
"""
