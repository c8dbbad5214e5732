"""Live migration of a VM to a paired site, by the code that migrates it within a cluster.

Begin with ``departures.py`` for the sending site, or with ``reception.py`` for the receiving one.
"""
