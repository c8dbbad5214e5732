"""Benchmarks of congestion control (ACP)."""
