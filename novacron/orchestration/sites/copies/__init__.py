"""The copies that this site holds of other sites' VMs.

Begin with ``reception.py``, which serves the other site. ``holder.py`` stores the rounds, and
``retention.py`` decides which of them stay.
"""
