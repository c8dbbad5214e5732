"""Connects VMs to the host's networks.

That takes ``CAP_NET_ADMIN``, which neither node nor launcher has. ``service`` has it, as
novacron-network.service, and the node calls it through ``client``. A new kind of request is a
record in ``messages``, a case in ``guest_requests`` and a method of ``host_service``.
"""
