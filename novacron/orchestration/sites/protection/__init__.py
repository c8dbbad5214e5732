"""Decides which VMs this site copies to another, and when.

Begin with ``sender.py``, which schedules the rounds. ``delivery.py`` sends one, and
``administration.py`` saves the protections.
"""
