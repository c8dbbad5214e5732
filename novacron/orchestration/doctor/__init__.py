"""``novacron doctor``: checks of this host, run by the node so that its real sandbox applies.

A check is an async function that returns a ``Finding``; ``service.py`` lists them all.
"""
