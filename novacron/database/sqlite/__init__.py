"""SQLite, the database of a single node.

``engine`` and ``startup`` open and repair the file at boot; ``store``, ``pool`` and ``connection`` run
statements. ``host_file`` is the base of the node's other SQLite files.
"""
