"""The disks of VMs and the pools that hold them: snapshots, clones, moves, exports and the trash.

Begin with the module of the command, such as ``disks.py``, ``snapshots.py`` or ``pools.py``.
``images/`` keeps the cluster's images, and ``ceph/`` and ``lvm/`` administer those kinds of pool.
What differs between kinds of pool is in the drivers, in ``vm/storage/``.
"""
