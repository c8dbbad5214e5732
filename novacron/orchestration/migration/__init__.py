"""Migrates VMs between nodes: ``source`` releases a VM before ``destination`` takes it over.

On the source, ``outgoing`` runs the task up to the ``handover``, and ``settlement`` what follows it.
On the destination, ``takeover`` resumes the guest.

Memory travels through :mod:`novacron.dwcp.guest_memory`, disks :mod:`novacron.vm.live.mirroring`.
"""
