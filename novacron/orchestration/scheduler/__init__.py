"""Carries out :mod:`novacron.placement` decisions for new and imported VMs."""
