"""Plans new VMs and chooses their nodes, by the decisions of :mod:`novacron.placement`.

Begin with ``creation.py``, which has the whole path of a create. ``service.py`` chooses the node,
and ``balancing/`` moves running VMs.
"""
