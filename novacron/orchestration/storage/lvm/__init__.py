"""Administers and fences the pools on LVM volume groups. Their driver is in ``vm/storage/lvm/``.

Begin with ``additions.py`` and ``pools.py`` for the commands, or with ``fence_core.py`` for the
rules that keep two hosts from writing to one volume.
"""
