"""Replicas: the disks of a machine, copied to another node in rounds."""
