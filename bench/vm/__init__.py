"""Benchmarks of VM starts, migration and placement (ITP)."""
