"""Moves machines between nodes: ``source`` lets go before ``destination`` takes over.

Memory travels through :mod:`novacron.dwcp.guest_memory`, disks through :mod:`novacron.vm.live.mirroring`.
"""
