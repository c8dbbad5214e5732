"""Benchmarks of the multi-stream transport (AMST), and its peers."""
