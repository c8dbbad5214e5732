"""Keeps VMs running when a host is lost, cut off or drained."""
