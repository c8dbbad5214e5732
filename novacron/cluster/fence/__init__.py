"""Leases and fencing for resources that only one node may run.

Each node increments its own heartbeat counter in the cluster state. An observer times how long that
counter stays unchanged on its own clock, so clocks are never compared. The owner counts its lease
from before it sent the heartbeat, so it has stopped before anyone takes over.
"""
