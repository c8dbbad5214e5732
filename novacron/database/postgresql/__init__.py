"""PostgreSQL, the database that the nodes of a cluster share.

A node's statement goes through ``store``, ``pool`` and ``connection``, which awaits libpq on Trio.
``supervisor`` and ``failover`` reconnect to the primary. Commands and migrations use a blocking ``session``.
"""
