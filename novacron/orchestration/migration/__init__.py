"""Migrates VMs between nodes.

Begin with ``outgoing.py``, the task on the source. ``handover.py`` releases the VM there, and
``settlement.py`` removes or resumes it. ``destination.py`` serves the other end, where
``takeover.py`` resumes the guest. Memory travels through ``dwcp/guest_memory.py``, and disks
through ``vm/live/mirroring.py``.
"""
