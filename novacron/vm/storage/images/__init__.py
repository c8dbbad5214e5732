"""Disk images and ISOs: download, validation and storage."""
