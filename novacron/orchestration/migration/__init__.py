"""Migrates VMs between nodes: ``source`` releases a VM before ``destination`` takes it over.

Memory travels through :mod:`novacron.dwcp.guest_memory`, disks :mod:`novacron.vm.live.mirroring`.
"""
