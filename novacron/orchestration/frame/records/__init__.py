"""The records in the cluster state that a wing reads although it stands below their writer.

Begin with the module of the subject: ``projects.py``, ``pairings.py``, ``primaries.py`` or
``data_network.py``. Every other record is in the wing that writes it.
"""
