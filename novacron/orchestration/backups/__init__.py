"""Backups of VMs: targets and schedules in the cluster state, and the tasks that use them."""
