"""Replication: periodically copies a VM's disks to another node."""
