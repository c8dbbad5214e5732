"""Benchmarks of the boot and its engine."""
