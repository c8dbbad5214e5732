"""What connects VMs to the host's networks.

Changing those takes ``CAP_NET_ADMIN``, which neither node nor launcher has. ``service`` has it, as
novacron-network.service, and the node asks it through ``client``. A new kind of request is a record in
``messages``, a case in ``service.respond`` and a method of the client.
"""
