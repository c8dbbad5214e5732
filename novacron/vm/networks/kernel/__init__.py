"""Makes the kernel match a :class:`~novacron.vm.networks.description.HostDescription`.

This code needs ``CAP_NET_ADMIN``, and all of it blocks.
"""
