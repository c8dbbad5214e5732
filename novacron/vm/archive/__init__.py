"""Export and import of a whole VM as one tar archive.

The archive holds ``machine.json``, the disks as qcow2 files (zstd, no backing files), ISOs,
kernel, initrd and state files. ``SHA256SUMS`` (for ``sha256sum -c``) comes last, so that the
archive can be streamed while it is written. Snapshots are left out.

``members`` has the format, ``packing`` writes an archive, and ``unpacking`` reads one.
``installation`` turns its members into a VM, and does so for backups and site copies too.
"""
