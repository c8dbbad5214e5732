"""Pools that are directories of qcow2 files. Backing chains, and merging them, are known only here."""
