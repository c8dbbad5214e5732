"""The disks of the simulation. Begin with ``storage.py``.

The product's directory driver runs as it is, on small files. What it calls is replaced: qemu-img,
qemu-nbd, QEMU's block commands, restic, and the mount.
"""
