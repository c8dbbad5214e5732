"""The process that serves a backup's files to QEMU, at any offset. It blocks, and uses threads.

restic reads only whole files, unless it is mounted. A mount needs FUSE, which the node's unit
forbids, and holds a lock that stops every prune. So this package reads restic's documented format.

It checks each block against its hash, and serves the backup's qcow2 files read-only on a Unix
socket, so QEMU never gets the password. In a live restore each disk is an overlay of those files,
which QEMU's ``block-stream`` fills.
"""

DAMAGED = "the repository is damaged: "
"""Begins the text of a problem that waiting does not solve."""
