"""What all wings use: background work, calls to other nodes, cluster records and request models.

Begin with ``controller.py`` for background work, ``peer_calls.py`` for calls,
``cluster_records.py`` for the cluster state, or ``requests.py``. Nothing here imports a wing.
"""
