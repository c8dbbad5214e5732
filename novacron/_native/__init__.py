"""The C extension (``native/``): :mod:`.ffi` loads it, and the other modules wrap one header each.

The transport engine is wrapped where it is used, in :mod:`novacron.dwcp.amst.links.native`.
Importing this package does not load the compiled module: a node without it must still boot and say
what is missing.
"""
