"""Usage and fault metrics of the host and its VMs, for graphs and alert rules.

Begin with ``usage.py``, which takes the samples, or with ``faults.py``. ``store.py`` keeps the
history.
"""
