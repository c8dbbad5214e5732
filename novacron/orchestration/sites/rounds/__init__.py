"""The data path of the copies at another site: a point in time of a VM, and its way there.

Begin with ``sender.py`` or ``receiver.py``. ``frames.py`` has the wire format.
"""
