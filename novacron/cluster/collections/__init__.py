"""Typed records in the shared state, of which every node keeps a copy on disk.

``collection``   declares a kind of record
``service``      reads and changes records, and keeps the local copy current
``local_copy``   the file that holds the copy
"""
