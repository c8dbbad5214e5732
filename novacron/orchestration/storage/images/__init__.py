"""Cluster-wide images. Each node's own records are authoritative for its files.

Begin with ``local.py``, which imports, downloads and deletes the files on this node. ``locator.py``
finds an image in the cluster, ``fetcher.py`` copies it here, and ``reconciler.py`` keeps the
cluster's records true. ``cdroms.py`` is here because it may have to fetch an ISO.
"""
