"""Uses the copies: tests them, switches VMs between sites, promotes them, and brings them back.

Begin with ``core.py``, which decides which site may run a VM. The commands are in ``trials.py``,
``switches.py`` and ``promotions.py``.
"""
