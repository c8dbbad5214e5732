"""Carries out :mod:`novacron.placement` decisions: places new VMs and rebalances running ones."""
