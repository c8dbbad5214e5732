"""Single files from a backup, a snapshot or a site's copy, read by a hidden VM: the reader.

The host never mounts a guest's file system, and trusts nothing that a reader says.
"""
