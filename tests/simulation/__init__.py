"""A simulated cluster: several real nodes in one process, replayable from a seed.

Begin with :mod:`.world`. :mod:`.scheduler` has the processes that can be frozen and killed.
"""
