"""Carries out the decisions of :mod:`novacron.placement`: places new machines, rebalances running ones."""
