"""Backups of one VM in a restic repository: standard qcow2 files and a manifest."""
