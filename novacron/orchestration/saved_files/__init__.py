"""Single files from a backup, a snapshot or a site's copy, read by a hidden VM: the reader.

The host never mounts a guest's file system, and trusts nothing that a reader says. Begin with
``reader.py``, one reader's life. ``origins.py`` serves its disks, and ``readers.py`` has the limits.
"""
