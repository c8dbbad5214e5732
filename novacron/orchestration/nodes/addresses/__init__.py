"""A node's addresses on the cluster's two networks: shows them, probes the paths, changes one.

Begin with ``second_address.py`` for a change, or with ``probe.py``. The addresses of guests are in
``networks/addresses.py``.
"""
