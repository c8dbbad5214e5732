"""Other sites: pairings, and the copies of VMs that travel between them.

Begin with ``pairing/``, which connects two sites. ``protection/`` sends rounds over ``rounds/``,
and ``copies/`` keeps them. ``recovery/`` tests, switches and promotes; ``migration/`` migrates
live.
"""
