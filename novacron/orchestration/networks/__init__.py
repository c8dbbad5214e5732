"""Guest networks, their gateways, and the NICs and firewalls of VMs.

Begin with ``service.py`` for networks, ``nics.py`` for NICs, or ``firewall.py``. They write the
records of ``records.py``, which ``host.py`` on each node passes to the kernel through
``vm/networks/``.
"""
